/**
 * The store's memory cache of small blobs that HTTP clients ask for, whether by digest or as values of a named cache.
 *
 * A full cache admits nothing, so a scan of many blobs neither displaces the hot ones nor produces garbage. A sweep frees
 * the blobs that nobody has asked for since the sweep before it.
 */
import type { Clock } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { SMALL_BLOB_BYTES_MAX } from '../blob-source.ts'
import type { BlobFiles } from './blob-files.ts'

const HOT_BYTES_MAX = 48 * 1024 ** 2
const SWEEP_MS = 10_000
/** Estimated memory of an entry, apart from its bytes. */
const OVERHEAD_BYTES = 512

interface HotBlob {
  readonly bytes: Uint8Array
  isUsed: boolean
}

/** The caller checks the client's rights, as for any other read. */
export interface BlobMemory {
  /** Returns a blob that is in memory and still stored, which counts as a use. The caller must not change the bytes. */
  get(digest: Digest): Uint8Array | undefined
  /** Keeps the verified bytes of a small stored blob, if there is room. */
  offer(digest: Digest, bytes: Uint8Array): void
}

export class HotBlobs implements BlobMemory {
  readonly #clock: Clock
  readonly #files: Pick<BlobFiles, 'find' | 'use'>
  readonly #blobs = new Map<Digest, HotBlob>()
  #sizeBytes = 0

  constructor({ clock, files }: { readonly clock: Clock; readonly files: BlobFiles }) {
    this.#clock = clock
    this.#files = files
  }

  get(digest: Digest): Uint8Array | undefined {
    const blob = this.#blobs.get(digest)
    if (blob === undefined) return undefined
    // The index decides, so a removal takes effect at once. The next sweeps free the memory.
    const record = this.#files.find(digest)
    if (record === undefined) return undefined
    this.#files.use(digest, record)
    blob.isUsed = true
    return blob.bytes
  }

  offer(digest: Digest, bytes: Uint8Array): void {
    const sizeBytes = this.#sizeBytes + bytes.byteLength + OVERHEAD_BYTES
    if (bytes.byteLength > SMALL_BLOB_BYTES_MAX || sizeBytes > HOT_BYTES_MAX) return
    if (this.#blobs.has(digest) || this.#files.find(digest) === undefined) return
    // A slice of a larger buffer would keep all of it alive.
    const isSlice = bytes.buffer.byteLength > bytes.byteLength + OVERHEAD_BYTES / 2
    if (this.#blobs.size === 0) this.#clock.setTimer(SWEEP_MS, () => this.#sweep())
    this.#blobs.set(digest, { bytes: isSlice ? new Uint8Array(bytes) : bytes, isUsed: false })
    this.#sizeBytes = sizeBytes
  }

  #sweep(): void {
    for (const [digest, blob] of this.#blobs) {
      if (!blob.isUsed) {
        this.#blobs.delete(digest)
        this.#sizeBytes -= blob.bytes.byteLength + OVERHEAD_BYTES
      }
      blob.isUsed = false
    }
    if (this.#blobs.size > 0) this.#clock.setTimer(SWEEP_MS, () => this.#sweep())
  }
}
