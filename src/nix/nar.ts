/** Archives of Nix and Guix: the one sequence of bytes that a file, link or directory has. */
import { Hasher, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import type { ReadBlob } from '../files/materialize.ts'

export const NAR_MAGIC = 'nix-archive-1'
/** Small pieces are sent together. */
const PIECE_BYTES = 64 * 1024
const EMPTY = Buffer.alloc(8)

/** Bytes that fill the last word of eight. */
export const paddingOf = (sizeBytes: number): number => (8 - (sizeBytes % 8)) % 8

/** A number of 64 bits, the lowest byte first. */
export function narNumber(value: number): Buffer {
  const bytes = Buffer.alloc(8)
  bytes.writeBigUInt64LE(BigInt(value))
  return bytes
}

/** A string behind its length, filled up to a whole word. */
export function narString(text: string): Buffer {
  const size = Buffer.byteLength(text)
  const bytes = Buffer.alloc(8 + size + paddingOf(size))
  bytes.writeBigUInt64LE(BigInt(size))
  bytes.write(text, 8)
  return bytes
}

const strings = (...texts: readonly string[]): Buffer => Buffer.concat(texts.map(narString))
const HEAD = strings(NAR_MAGIC)
const FILE = strings('(', 'type', 'regular')
const EXECUTABLE = strings('executable', '')
const CONTENTS = strings('contents')
const LINK = strings('(', 'type', 'symlink', 'target')
const DIRECTORY = strings('(', 'type', 'directory')
const ENTRY = strings('entry', '(', 'name')
const NODE = strings('node')
const END = strings(')')

/** Takes bytes in their order, and may be called again before it has resolved. The bytes may change as soon as it has. */
export type Take = (bytes: Uint8Array) => Promise<void>
/** Passes all bytes of a blob on. */
export type PourBlob = (ref: BlobRef, take: Take) => Promise<void>

export const pourBy =
  (read: ReadBlob): PourBlob =>
  async (ref, take) => {
    for await (const piece of read(ref)) await take(piece)
  }

/** Passes the archive of an entry on. `pour` gives the blobs of which it consists. */
export async function pourNar(entry: Entry, pour: PourBlob, take: Take): Promise<void> {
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
  // Copied, since its buffer is used again.
  const keep = async (bytes: Uint8Array): Promise<void> => add(Buffer.from(bytes))
  const walk = async (one: Entry): Promise<void> => {
    if (one.kind === 'symlink') {
      add(LINK, narString(one.target), END)
      return
    }
    if (one.kind === 'file') {
      add(FILE, ...(one.executable ? [EXECUTABLE] : []), CONTENTS, narNumber(one.size))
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
      add(ENTRY, narString(name), NODE)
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

/** What an archive is known by. */
export interface NarSum {
  readonly sha256: Digest
  readonly sizeBytes: number
}

/** `look` sees each piece of the archive. */
export async function sumOf(
  entry: Entry,
  pour: PourBlob,
  look: (piece: Uint8Array) => void = () => undefined,
): Promise<NarSum> {
  const hasher = new Hasher()
  let sizeBytes = 0
  await pourNar(entry, pour, async (piece) => {
    hasher.update(piece)
    look(piece)
    sizeBytes += piece.byteLength
  })
  return { sha256: hasher.digest(), sizeBytes }
}
