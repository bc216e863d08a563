/** File jobs of the binary cache: they assemble a NAR from the store's files, and hash a stream. */
import { crc32 } from 'node:zlib'
import { freeBuffer } from '../../base/scratch-buffer.ts'
import { narPiecesOf, type NarBlob } from '../../formats/nar-writer.ts'
import { Hasher, type BlobRef } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { readIntact } from './read-intact.ts'
import type { BufferToWrite, RecycledBuffer } from './write-jobs.ts'

const BUFFER_BYTES = 1024 * 1024
/** Number of blobs between yields to other jobs. */
const BLOBS_PER_TURN = 32

export interface AssembleInput {
  readonly entry: Entry
  /** The store's directory of blobs. */
  readonly blobs: string
}

/** The next `length` bytes of a NAR. */
export interface AssembledPiece {
  readonly buffer: ArrayBuffer
  readonly length: number
  /** A large, missing or damaged blob. The caller appends the contents of a file, and sends back a listing. */
  readonly wanted?: NarBlob | undefined
}

export interface AssembleAnswer extends RecycledBuffer {
  readonly listing?: Uint8Array
}

type Assembling<R> = Generator<AssembledPiece | undefined, R, AssembleAnswer | undefined>

/** Yields the NAR of an entry. Each byte that it reads is verified by the digest of its blob. */
export function* assembleNarJob({ entry, blobs }: AssembleInput): Assembling<void> {
  let buffer = Buffer.allocUnsafeSlow(BUFFER_BYTES)
  let length = 0
  function* flush(wanted?: NarBlob): Assembling<Uint8Array | undefined> {
    const answer = yield { buffer: buffer.buffer, length, wanted }
    buffer = answer?.buffer ? Buffer.from(answer.buffer) : Buffer.allocUnsafeSlow(BUFFER_BYTES)
    length = 0
    return answer?.listing
  }
  const narPieces = narPiecesOf(entry)
  let blobCount = 0
  for (let step = narPieces.next(); step.done !== true;) {
    const narPiece = step.value
    const size = narPiece instanceof Uint8Array ? narPiece.byteLength : narPiece.size
    let listing: Uint8Array | undefined
    if (size <= BUFFER_BYTES && length + size > BUFFER_BYTES) yield* flush()
    if (narPiece instanceof Uint8Array) {
      buffer.set(narPiece, length)
      length += size
    } else {
      const place = buffer.subarray(length, length + size)
      const path = `${blobs}/${narPiece.digest.slice(0, 2)}/${narPiece.digest}`
      if (size > BUFFER_BYTES || !readIntact(path, narPiece, place))
        listing = yield* flush(narPiece)
      else if (narPiece.kind === 'dir') listing = new Uint8Array(place)
      else length += size
      if (++blobCount % BLOBS_PER_TURN === 0) yield undefined
    }
    step = narPieces.next(listing)
  }
  const last = yield { buffer: buffer.buffer, length }
  freeBuffer(last?.buffer)
}

export interface HashedStream extends BlobRef {
  /** The CRC-32 of each buffer, if they were wanted. */
  readonly checksums: readonly number[]
}

/** Hashes the buffers that are sent to this generator, and hands each back to request the next. */
export function* hashStreamJob(input: {
  readonly wantsChecksums: boolean
}): Generator<RecycledBuffer, HashedStream, BufferToWrite | undefined> {
  const hasher = new Hasher()
  const checksums: number[] = []
  let size = 0
  for (let piece = yield {}; piece !== undefined; piece = yield { buffer: piece.buffer }) {
    const bytes = new Uint8Array(piece.buffer, 0, piece.length)
    hasher.update(bytes)
    if (input.wantsChecksums) checksums.push(crc32(bytes))
    size += bytes.byteLength
    if (!piece.isLast) continue
    freeBuffer(piece.buffer)
    return { digest: hasher.digest(), size, checksums }
  }
  throw new Error('a piece of a stream was not sent')
}
