/** Writes NARs (Nix archives), the canonical serialization of a file, symlink or directory. */
import { Hasher, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { narPiecesOf } from '../../formats/nar-writer.ts'
import type { ReadBlob } from '../../files/materialize.ts'

export { encodeNarNumber, encodeNarString } from '../../formats/nar-writer.ts'

/** Small writes are buffered up to this size. */
const PIECE_BYTES = 64 * 1024

/** Consumes chunks in order. May be called again before it resolves; the buffer may be reused once it has. */
export type ChunkConsumer = (bytes: Uint8Array) => Promise<void>
export type BlobStreamer = (ref: BlobRef, take: ChunkConsumer) => Promise<void>

export const blobStreamerOf =
  (read: ReadBlob): BlobStreamer =>
  async (ref, take) => {
    for await (const piece of read(ref)) await take(piece)
  }

export async function streamNar(
  entry: Entry,
  pour: BlobStreamer,
  take: ChunkConsumer,
): Promise<void> {
  let pending: Uint8Array[] = []
  let pendingBytes = 0
  const add = (...pieces: readonly Uint8Array[]): void => {
    for (const piece of pieces) pendingBytes += piece.byteLength
    pending.push(...pieces)
  }
  const flush = async (): Promise<void> => {
    const bytes = Buffer.concat(pending, pendingBytes)
    pending = []
    pendingBytes = 0
    await take(bytes)
  }
  // Copy the chunk, since its buffer will be reused.
  const keep = async (bytes: Uint8Array): Promise<void> => add(Buffer.from(bytes))
  const narPieces = narPiecesOf(entry)
  for (let step = narPieces.next(); step.done !== true;) {
    const part = step.value
    const listing: Uint8Array[] = []
    if (part instanceof Uint8Array) add(part)
    else {
      if (pendingBytes + (part.kind === 'file' ? part.size : 0) >= PIECE_BYTES) await flush()
      if (part.kind === 'file') await pour(part, part.size >= PIECE_BYTES ? take : keep)
      else await pour(part, async (bytes) => void listing.push(Buffer.from(bytes)))
    }
    step = narPieces.next(listing.length > 0 ? Buffer.concat(listing) : undefined)
  }
  await flush()
}

export interface NarHashAndSize {
  readonly sha256: Digest
  readonly sizeBytes: number
}

/** Computes the hash and size of the entry's NAR. */
export async function hashNar(entry: Entry, pour: BlobStreamer): Promise<NarHashAndSize> {
  const hasher = new Hasher()
  let sizeBytes = 0
  await streamNar(entry, pour, async (piece) => {
    hasher.update(piece)
    sizeBytes += piece.byteLength
  })
  return { sha256: hasher.digest(), sizeBytes }
}
