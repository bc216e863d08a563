/**
 * The file job that takes a stream of many files: a batch of blobs or a NAR (ADR 4).
 *
 * It hashes the small blobs of each piece, asks which of them the store lacks, and writes those. Large blobs are written
 * while they are hashed. The caller reserves the space, and gives the finished files their names.
 */
import { closeSync, mkdirSync, rmSync } from 'node:fs'
import { isDiskFull, MeshError } from '../../base/errors.ts'
import { parseNar, type BlobStreamInput } from '../../formats/nar-parser.ts'
import { BATCH_HEAD_BYTES, decodeBlobHeader } from '../../wire/blobs/blob-batch.ts'
import { cidOf, Hasher, refOfBytes, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { BlobFileCreator, writeAll, type BlobFileAttributes } from './blob-file-creator.ts'

/** A blob of up to this size stays in memory until the store has said whether it lacks it. */
const HELD_BLOB_BYTES_MAX = 512 * 1024
/** Maximum number of blobs per question, which fits into one write of the index. */
const HELD_BLOBS_MAX = 1_000
/** Space for a file in an archive is reserved in these steps, since the size that the archive states may be wrong. */
const ROOM_STEP_BYTES = 16 * 1024 * 1024
/** Number of files between yields to other jobs. */
const FILES_PER_TURN = 64

export interface UnpackInput extends BlobFileAttributes {
  readonly format: 'batch' | 'nar'
  /** An unused path for the directory of the files. The caller removes it. */
  readonly temporary: string
}

export interface StagedBlob {
  readonly ref: BlobRef
  readonly path: string
}

/** Each question also hands over the files that were finished since the last one. */
export type UnpackQuestion = { readonly written: readonly StagedBlob[] } & (
  | { readonly kind: 'piece'; readonly buffer: ArrayBuffer | undefined }
  /** Which of these blobs should be written? */
  | { readonly kind: 'blobs'; readonly refs: readonly BlobRef[] }
  /** More bytes of a large file follow, whose digest is not known yet. */
  | { readonly kind: 'room'; readonly sizeBytes: number }
  /** A write hit a full disk, and will be tried once more. */
  | { readonly kind: 'full'; readonly sizeBytes: number }
  | { readonly kind: 'end' }
)

export interface UnpackAnswer {
  /** The next piece is the first `length` bytes of this buffer, which is absent at the end of the stream. */
  readonly buffer?: ArrayBuffer
  readonly length?: number
  readonly isWanted?: readonly boolean[]
}

export interface UnpackedNar {
  readonly entry: Entry
  readonly sha256: Digest
  readonly sizeBytes: number
}

type Step<T> = Generator<UnpackQuestion | undefined, T, UnpackAnswer | undefined>

/** Throws MESH0210 for a malformed stream, and MESH0502, with the CID as its place, for a blob with other bytes. */
export function* unpackJob(input: UnpackInput): Step<UnpackedNar | undefined> {
  const hasher = input.format === 'nar' ? new Hasher() : undefined
  const stream = new BlobStream(input, hasher)
  let result: UnpackedNar | undefined
  try {
    if (hasher === undefined) yield* parseBatch(stream)
    else {
      const entry = yield* parseNar(stream)
      result = { entry, sha256: hasher.digest(), sizeBytes: stream.offsetBytes }
    }
  } catch (error) {
    // The blobs before a fault in the stream are intact, and the next try need not fetch them again.
    if (error instanceof MeshError) yield* stream.end()
    throw error
  }
  yield* stream.end()
  return result
}

function* parseBatch(stream: BlobStream): Step<void> {
  for (;;) {
    const { offsetBytes } = stream
    const cut = (inside: string): MeshError =>
      new MeshError('MESH0210', `the blob batch ends inside ${inside}, at byte ${offsetBytes}`)
    const head = yield* stream.bytes(BATCH_HEAD_BYTES)
    if (head.byteLength === 0) return
    if (head.byteLength < BATCH_HEAD_BYTES) throw cut('a head')
    const ref = decodeBlobHeader(head)
    if ((yield* stream.blob(ref.size, ref)) === undefined) throw cut(`a blob of ${ref.size} bytes`)
  }
}

class BlobStream implements BlobStreamInput<UnpackQuestion | undefined, UnpackAnswer | undefined> {
  /** Number of bytes consumed. */
  offsetBytes = 0
  readonly #directory: string
  readonly #creator: BlobFileCreator
  readonly #hasher: Hasher | undefined
  #piece: Buffer = Buffer.alloc(0)
  #buffer: ArrayBuffer | undefined
  #at = 0
  #isEnded = false
  #fileCount = 0
  /** Hashed blobs that are not written yet. Most are views of the current piece. */
  #held: { readonly ref: BlobRef; readonly bytes: Uint8Array }[] = []
  #written: StagedBlob[] = []

  constructor(input: UnpackInput, hasher: Hasher | undefined) {
    this.#directory = input.temporary
    this.#creator = new BlobFileCreator(input)
    this.#hasher = hasher
  }

  *bytes(count: number): Step<Buffer> {
    if (this.#at + count <= this.#piece.byteLength) return this.#take(count)
    const joined = Buffer.allocUnsafe(count)
    let filled = 0
    while (filled < count && (yield* this.#fill()))
      filled += this.#take(count - filled).copy(joined, filled)
    return joined.subarray(0, filled)
  }

  *blob(sizeBytes: number, expected?: BlobRef): Step<BlobRef | undefined> {
    if (sizeBytes > HELD_BLOB_BYTES_MAX) return yield* this.#largeBlob(sizeBytes, expected)
    const bytes = yield* this.bytes(sizeBytes)
    return bytes.byteLength < sizeBytes ? undefined : yield* this.add(bytes, expected)
  }

  *add(bytes: Uint8Array, expected?: BlobRef): Step<BlobRef> {
    const ref = checked(refOfBytes(bytes), expected)
    if (this.#held.push({ ref, bytes }) === HELD_BLOBS_MAX) yield* this.#writeHeld()
    return ref
  }

  *end(): Step<void> {
    yield* this.#writeHeld()
    if (this.#written.length > 0) yield { kind: 'end', written: this.#written.splice(0) }
  }

  #take(countMax: number): Buffer {
    const bytes = this.#piece.subarray(this.#at, this.#at + countMax)
    this.#at += bytes.byteLength
    this.offsetBytes += bytes.byteLength
    return bytes
  }

  /** Ensures that the piece has unread bytes. Returns false at the end of the stream. */
  *#fill(): Step<boolean> {
    while (this.#at === this.#piece.byteLength) {
      if (this.#isEnded) return false
      yield* this.#writeHeld()
      const { buffer, length } =
        (yield { kind: 'piece', buffer: this.#buffer, written: this.#written.splice(0) }) ?? {}
      this.#buffer = buffer
      this.#isEnded = buffer === undefined
      this.#piece = buffer === undefined ? Buffer.alloc(0) : Buffer.from(buffer, 0, length)
      this.#at = 0
      this.#hasher?.update(this.#piece)
    }
    return true
  }

  *#writeHeld(): Step<void> {
    const held = this.#held.splice(0)
    if (held.length === 0) return
    const refs = held.map(({ ref }) => ref)
    const answer = yield { kind: 'blobs', refs, written: this.#written.splice(0) }
    for (const [at, { ref, bytes }] of held.entries()) {
      if (answer?.isWanted?.[at] !== true) continue
      if (at % FILES_PER_TURN === FILES_PER_TURN - 1) yield undefined
      try {
        this.#writeSmall(ref, bytes)
      } catch (error) {
        if (!isDiskFull(error)) throw error
        const sizeBytes = refs.slice(at).reduce((sum, { size }) => sum + size, 0)
        yield { kind: 'full', sizeBytes, written: [] }
        this.#writeSmall(ref, bytes)
      }
    }
  }

  #writeSmall(ref: BlobRef, bytes: Uint8Array): void {
    const path = this.#newPath()
    const file = this.#creator.open(path)
    try {
      writeAll(file, bytes)
      this.#creator.finish(file)
    } catch (error) {
      rmSync(path)
      throw error
    } finally {
      closeSync(file)
    }
    this.#written.push({ ref, path })
  }

  *#largeBlob(size: number, expected: BlobRef | undefined): Step<BlobRef | undefined> {
    yield* this.#writeHeld()
    if (expected !== undefined) {
      const answer = yield { kind: 'blobs', refs: [expected], written: this.#written.splice(0) }
      if (answer?.isWanted?.[0] !== true)
        return (yield* this.#pour(size, () => undefined)) ? expected : undefined
    }
    const path = this.#newPath()
    const file = this.#creator.open(path)
    try {
      const hasher = new Hasher()
      const take = (bytes: Uint8Array): void => {
        hasher.update(bytes)
        writeAll(file, bytes)
      }
      for (let left = size; left > 0; left -= ROOM_STEP_BYTES) {
        const sizeBytes = Math.min(left, ROOM_STEP_BYTES)
        if (expected === undefined)
          yield { kind: 'room', sizeBytes, written: this.#written.splice(0) }
        if (!(yield* this.#pour(sizeBytes, take))) return undefined
      }
      const ref = checked({ digest: hasher.digest(), size }, expected)
      this.#creator.finish(file)
      this.#written.push({ ref, path })
      return ref
    } finally {
      closeSync(file)
    }
  }

  /** Passes on the next bytes. Returns false if the stream ends first. */
  *#pour(count: number, take: (bytes: Uint8Array) => void): Step<boolean> {
    for (let left = count; left > 0;) {
      if (!(yield* this.#fill())) return false
      const bytes = this.#take(left)
      left -= bytes.byteLength
      take(bytes)
    }
    return true
  }

  #newPath(): string {
    if (this.#fileCount === 0) mkdirSync(this.#directory)
    return `${this.#directory}/${++this.#fileCount}`
  }
}

function checked(ref: BlobRef, expected: BlobRef | undefined): BlobRef {
  if (expected === undefined || ref.digest === expected.digest) return ref
  throw new MeshError(
    'MESH0502',
    `expected ${cidOf(expected.digest)} of ${expected.size} bytes, received ${cidOf(ref.digest)}`,
    { where: cidOf(expected.digest) },
  )
}
