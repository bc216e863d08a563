/**
 * Reads that verify the bytes that they return, however recently the blob was checked.
 *
 * A blob is hashed once, and that pass also takes a CRC-32 of each piece; every later read compares each piece before it
 * leaves. So a range costs only its own pieces, and a client that resumes a broken download has no wrong byte in its
 * first part.
 */
import { subtle } from 'node:crypto'
import { fstatSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { BoundedMap } from '../../base/bounded-map.ts'
import { runJob } from '../../files/threads/file-workers.ts'
import type { CheckedFile } from '../../files/threads/check-job.ts'
import { PIECE_BYTES } from '../../io/fs/file-io.ts'
import { sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { BlobRange, BlobReader } from '../blob-store.ts'
import { FileReader } from './file-reader.ts'
import { openToRead, readSmallBlob, readWholeBlob } from './file-reads.ts'
import { BLOB_MTIME_SECONDS } from './file-writer.ts'
import type { BlobStoreComponents } from './store-components.ts'

/** Blobs up to this size are read synchronously, which is faster than using a thread. */
const SMALL_BYTES = 64 * 1024
/** Blobs up to this size are verified in memory; streaming would use as much. */
const IN_MEMORY_BYTES = 2 * PIECE_BYTES
/** Largest blob hashed before sending. To avoid timeouts, larger ones are sent at once, their last bytes once verified. */
const HASHED_FIRST_BYTES = 1024 ** 3
/** Size of the LRU cache of piece checksums, which take 8 KiB per GiB of blob. */
const CHECKSUMMED_BLOBS_MAX = 10_000
/** Number of blobs that are read in one piece whose checksum is kept, at about 150 bytes each. */
const CHECKSUMMED_WHOLE_MAX = 32_768

type Deps = Pick<BlobStoreComponents, 'clock' | 'layout' | 'files' | 'verifier' | 'workers'>

export class VerifiedReads {
  readonly #deps: Deps
  /** CRC-32s of each blob's pieces. They depend only on the content, so they survive a replacement of the file. */
  readonly #checksums = new BoundedMap<Digest, Uint32Array>(CHECKSUMMED_BLOBS_MAX)
  readonly #wholeChecksums = new BoundedMap<Digest, number>(CHECKSUMMED_WHOLE_MAX)
  readonly #hashing = new Map<Digest, Promise<CheckedFile | undefined>>()

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Takes the piece checksums from the pass that has verified a blob's digest. */
  learn(digest: Digest, checksums: readonly number[]): void {
    this.#checksums.setNewest(digest, Uint32Array.from(checksums))
  }

  /** Reads and verifies a blob. Drops a corrupt blob and returns undefined. */
  async read({ digest, size }: BlobRef): Promise<Uint8Array | undefined> {
    const { layout, files, verifier } = this.#deps
    const path = layout.blob(digest)
    // Try twice: an upload may have replaced a corrupt file with a good one since the first read.
    for (let tries = 0; tries < 2; tries++) {
      const isSmall = size <= SMALL_BYTES
      const bytes = isSmall ? readSmallBlob(path, size) : await readWholeBlob(path, size)
      const checksum = bytes && size <= IN_MEMORY_BYTES ? crc32(bytes) : undefined
      const isKnown = checksum !== undefined && this.#isKnown(digest, checksum)
      const observed = isKnown
        ? digest
        : bytes && (isSmall ? sha256(bytes) : await sha256InPool(bytes))
      const record = files.find(digest)
      if (record === undefined) break
      if (observed === digest) {
        if (checksum !== undefined && !isKnown) this.#wholeChecksums.set(digest, checksum)
        files.use(digest, record, { isHashed: isSmall && !isKnown && !verifier.isBelieved(record) })
        return bytes
      }
      await verifier.check(digest)
    }
    return undefined
  }

  /** Whether bytes with this checksum were hashed before, and recently enough. */
  #isKnown(digest: Digest, checksum: number): boolean {
    const { files, verifier } = this.#deps
    const record = this.#wholeChecksums.get(digest) === checksum ? files.find(digest) : undefined
    return record !== undefined && verifier.isBelieved(record)
  }

  async open(ref: BlobRef, range: BlobRange): Promise<BlobReader | undefined> {
    const { clock, layout, files, verifier } = this.#deps
    const { digest, size: sizeBytes } = ref
    if (sizeBytes <= IN_MEMORY_BYTES) {
      const bytes = await this.read(ref)
      return bytes && readerOfBytes(bytes, range)
    }
    let checksums = this.#checksums.get(digest)
    if (checksums === undefined && sizeBytes <= HASHED_FIRST_BYTES) {
      checksums = (await this.#hashOnce(ref))?.checksums
      if (checksums === undefined) return undefined
    }
    const path = layout.blob(digest)
    const onDamage = (): Promise<void> => verifier.check(digest)
    const file = await openToRead(path)
    if (file === undefined) return onDamage().then(() => undefined)
    const record = files.find(digest)
    if (record !== undefined) files.use(digest, record)
    if (checksums === undefined) {
      const { ino } = fstatSync(file)
      const proof = this.#hashOnce(ref).then((intact) => intact?.inode === ino)
      return new FileReader(file, { path, sizeBytes, range, held: { clock, proof } })
    }
    this.#checksums.setNewest(digest, checksums)
    return new FileReader(file, { path, sizeBytes, range, pieces: { checksums, onDamage } })
  }

  #hashOnce(ref: BlobRef): Promise<CheckedFile | undefined> {
    const hashing =
      this.#hashing.get(ref.digest) ??
      this.#hash(ref).finally(() => this.#hashing.delete(ref.digest))
    this.#hashing.set(ref.digest, hashing)
    return hashing
  }

  /** Hashes a blob and caches its piece checksums. Drops a corrupt blob and returns undefined. */
  async #hash({ digest, size }: BlobRef): Promise<CheckedFile | undefined> {
    const { layout, workers, verifier } = this.#deps
    const path = layout.blob(digest)
    const file = { path, digest, timeSeconds: BLOB_MTIME_SECONDS, wantsChecksums: true }
    const [checked] = await runJob(workers, 'check-files', [file], size)
    if (checked?.checksums === undefined) return verifier.check(digest).then(() => undefined)
    this.#checksums.setNewest(digest, checked.checksums)
    return checked
  }
}

const sha256InPool = async (bytes: Uint8Array<ArrayBuffer>): Promise<string> =>
  Buffer.from(await subtle.digest('SHA-256', bytes)).toString('hex')

function readerOfBytes(
  bytes: Uint8Array,
  { offsetBytes = 0, lengthBytes = Infinity }: BlobRange,
): BlobReader {
  const slice = bytes.subarray(offsetBytes, offsetBytes + lengthBytes)
  return {
    sizeBytes: bytes.byteLength,
    async *[Symbol.asyncIterator]() {
      if (slice.byteLength > 0) yield slice
    },
    [Symbol.asyncDispose]: async () => undefined,
  }
}
