/**
 * Compresses an archive while it is sent. Each zstd frame holds a fixed number of input bytes, so the output does not
 * depend on how the input was read, and a download can resume at another node.
 */
import { promisify } from 'node:util'
import { constants, zstdCompress } from 'node:zlib'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { StoreObject } from '../../nix/closure.ts'
import type { NarHashAndSize } from '../../nix/nar.ts'
import { Hasher, type Digest } from '../../wire/core/digest.ts'
import { blobOf } from '../../wire/core/tree.ts'
import type { NixObjectStore } from './store-objects.ts'
import type { Archive } from './responses.ts'

const FRAME_BYTES = 2 * 1024 * 1024
const LEVEL = 1
const ARCHIVE_BYTES_MIN = 4096
const HASHES_MAX = 50_000
const HASHING_MAX = 32
/** How long a narinfo request waits for the hash. The hashing goes on for later requests. */
const HASH_WAIT_MS = 2_000
const compress = promisify(zstdCompress)

export function compressed(
  { sizeBytes = FRAME_BYTES, tag, pour }: Archive,
  signal: AbortSignal,
): Archive {
  return {
    sizeBytes: undefined,
    tag: `${tag}-zstd-${process.versions['zstd']}`,
    async pour(take) {
      const frame = Buffer.allocUnsafe(Math.min(FRAME_BYTES, sizeBytes))
      const options = {
        params: { [constants.ZSTD_c_compressionLevel]: LEVEL },
        chunkSize: frame.byteLength + 1024,
      }
      let filled = 0
      const flush = async (): Promise<void> => {
        signal.throwIfAborted()
        await take(await compress(frame.subarray(0, filled), options))
        filled = 0
      }
      const add = async (piece: Uint8Array): Promise<void> => {
        for (let at = 0; at < piece.byteLength;) {
          const part = piece.subarray(at, at + frame.byteLength - filled)
          frame.set(part, filled)
          filled += part.byteLength
          at += part.byteLength
          if (filled === frame.byteLength) await flush()
        }
      }
      // The source may pass the next piece before the previous one is consumed.
      let last = Promise.resolve()
      await pour((piece) => (last = last.then(() => add(piece))))
      if (filled > 0) await flush()
    },
  }
}

/** The hashes of compressed archives. A narinfo needs one, or `nix store sign` aborts. */
export class CompressedHashes {
  readonly #clock: Clock
  readonly #objects: NixObjectStore
  readonly #hashes = new BoundedMap<Digest, Promise<NarHashAndSize | undefined>>(HASHES_MAX)
  #hashingCount = 0

  constructor(clock: Clock, objects: NixObjectStore) {
    this.#clock = clock
    this.#objects = objects
  }

  /** Returns undefined if the object is small, is not at this node, does not shrink, or is not hashed yet. */
  async of(object: StoreObject): Promise<NarHashAndSize | undefined> {
    const content = blobOf(object.entry)
    if (content === undefined || object.nar.sizeBytes < ARCHIVE_BYTES_MIN) return undefined
    if ((await this.#objects.sizeOf(content.digest)) === undefined) return undefined
    let hashing = this.#hashes.get(object.nar.sha256)
    if (hashing === undefined && this.#hashingCount >= HASHING_MAX) return undefined
    hashing ??= this.#hash(object)
    this.#hashes.setNewest(object.nar.sha256, hashing)
    return withTimeoutFallback(this.#clock, hashing, { limitMs: HASH_WAIT_MS, late: undefined })
  }

  async #hash(object: StoreObject): Promise<NarHashAndSize | undefined> {
    const { signal } = new AbortController()
    const hasher = new Hasher()
    let sizeBytes = 0
    this.#hashingCount += 1
    try {
      const pour: Archive['pour'] = (take) => this.#objects.pourArchive(object, take, signal)
      await compressed({ ...object.nar, tag: '', pour }, signal).pour(async (piece) => {
        hasher.update(piece)
        sizeBytes += piece.byteLength
      })
      return sizeBytes < object.nar.sizeBytes ? { sha256: hasher.digest(), sizeBytes } : undefined
    } catch {
      // The download of the uncompressed archive reports the error.
      this.#hashes.delete(object.nar.sha256)
      return undefined
    } finally {
      this.#hashingCount -= 1
    }
  }
}
