/** The layout of a NAR (Nix archive), the canonical serialization of a file, symlink or directory. */
import { MeshError } from '../base/errors.ts'
import { EMPTY_DIGEST } from '../wire/core/digest.ts'
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import { NAR_MAGIC, paddingOf } from './nar-parser.ts'

const PADDING = Buffer.alloc(8)

/** The zeros that follow a file or string of this size. */
export const narPaddingAfter = (sizeBytes: number): Buffer =>
  PADDING.subarray(0, paddingOf(sizeBytes))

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
/** The fixed bytes of a NAR. A name follows `entry`, a target `link`, and a size `file`; `end` closes a node or entry. */
export const NAR_WORDS = {
  head: strings(NAR_MAGIC),
  file: strings('(', 'type', 'regular', 'contents'),
  executable: strings('(', 'type', 'regular', 'executable', '', 'contents'),
  link: strings('(', 'type', 'symlink', 'target'),
  directory: strings('(', 'type', 'directory'),
  entry: strings('entry', '(', 'name'),
  node: strings('node'),
  end: strings(')'),
} as const

export type NarBlob = Exclude<Entry, { kind: 'symlink' }>
type NarPieces = Generator<Uint8Array | NarBlob, void, Uint8Array | undefined>

/**
 * Yields a NAR in order: its own bytes, and each file that is not empty in the place of its contents. A directory adds
 * no bytes; the caller resumes with its listing.
 */
export function* narPiecesOf(entry: Entry): NarPieces {
  yield NAR_WORDS.head
  yield* nodePieces(entry)
}

function* nodePieces(entry: Entry): NarPieces {
  if (entry.kind === 'symlink') yield Buffer.concat([NAR_WORDS.link, encodeNarString(entry.target)])
  else if (entry.kind === 'file') {
    yield entry.executable ? NAR_WORDS.executable : NAR_WORDS.file
    yield encodeNarNumber(entry.size)
    if (entry.size > 0) yield entry
    // Otherwise the hash of the NAR would not cover the blob that a build gets.
    else if (entry.digest !== EMPTY_DIGEST)
      throw new MeshError('MESH0210', `a tree has the size 0 for the file ${entry.digest}`)
    yield narPaddingAfter(entry.size)
  } else {
    yield NAR_WORDS.directory
    const listing = yield entry
    if (listing === undefined) throw new Error('the listing of a directory was not sent')
    for (const { name, entry: child } of decodeTree(listing)) {
      yield Buffer.concat([NAR_WORDS.entry, encodeNarString(name), NAR_WORDS.node])
      yield* nodePieces(child)
      yield NAR_WORDS.end
    }
  }
  yield NAR_WORDS.end
}
