/** Writes NARs (Nix archives), the canonical serialization of a file, symlink or directory. */
import { Hasher, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import { NAR_MAGIC, paddingOf } from '../formats/nar-parser.ts'
import type { ReadBlob } from '../files/materialize.ts'

/** Small writes are buffered up to this size. */
const PIECE_BYTES = 64 * 1024
const EMPTY = Buffer.alloc(8)

export function encodeNarNumber(value: number): Buffer {
  const bytes = Buffer.alloc(8)
  bytes.writeBigUInt64LE(BigInt(value))
  return bytes
}

/** Encodes a length-prefixed string, padded to a multiple of 8 bytes. */
export function encodeNarString(text: string | Uint8Array): Buffer {
  const size = Buffer.byteLength(text)
  const bytes = Buffer.alloc(8 + size + paddingOf(size))
  bytes.writeBigUInt64LE(BigInt(size))
  if (typeof text === 'string') bytes.write(text, 8)
  else bytes.set(text, 8)
  return bytes
}

const strings = (...texts: readonly string[]): Buffer => Buffer.concat(texts.map(encodeNarString))
const HEAD = strings(NAR_MAGIC)
const FILE = strings('(', 'type', 'regular')
const EXECUTABLE = strings('executable', '')
const CONTENTS = strings('contents')
const LINK = strings('(', 'type', 'symlink', 'target')
const DIRECTORY = strings('(', 'type', 'directory')
const ENTRY = strings('entry', '(', 'name')
const NODE = strings('node')
const END = strings(')')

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
  const walk = async (one: Entry): Promise<void> => {
    if (one.kind === 'symlink') {
      add(LINK, encodeNarString(one.target), END)
      return
    }
    if (one.kind === 'file') {
      add(FILE, ...(one.executable ? [EXECUTABLE] : []), CONTENTS, encodeNarNumber(one.size))
      if (one.size >= PIECE_BYTES) {
        await flush()
        await pour(one, take)
      } else if (one.size > 0) await pour(one, keep)
      add(EMPTY.subarray(0, paddingOf(one.size)), END)
      return
    }
    add(DIRECTORY)
    const listing: Uint8Array[] = []
    await pour(one, async (bytes) => void listing.push(Buffer.from(bytes)))
    for (const { name, entry: child } of decodeTree(Buffer.concat(listing))) {
      add(ENTRY, encodeNarString(name), NODE)
      await walk(child)
      add(END)
      if (pendingBytes >= PIECE_BYTES) await flush()
    }
    add(END)
  }
  add(HEAD)
  await walk(entry)
  await flush()
}

export interface NarHashAndSize {
  readonly sha256: Digest
  readonly sizeBytes: number
}

/** Computes the hash and size of the entry's NAR. `look` is called with each chunk. */
export async function hashNar(
  entry: Entry,
  pour: BlobStreamer,
  look: (piece: Uint8Array) => void = () => undefined,
): Promise<NarHashAndSize> {
  const hasher = new Hasher()
  let sizeBytes = 0
  await streamNar(entry, pour, async (piece) => {
    hasher.update(piece)
    look(piece)
    sizeBytes += piece.byteLength
  })
  return { sha256: hasher.digest(), sizeBytes }
}
