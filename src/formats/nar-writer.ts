/** The layout of a NAR (Nix archive), the canonical serialization of a file, symlink or directory. */
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import { NAR_MAGIC, paddingOf } from './nar-parser.ts'

const PADDING = Buffer.alloc(8)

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
const FILE = strings('(', 'type', 'regular', 'contents')
const EXECUTABLE = strings('(', 'type', 'regular', 'executable', '', 'contents')
const LINK = strings('(', 'type', 'symlink', 'target')
const DIRECTORY = strings('(', 'type', 'directory')
const ENTRY = strings('entry', '(', 'name')
const NODE = strings('node')
const END = strings(')')

export type NarBlob = Exclude<Entry, { kind: 'symlink' }>
type NarParts = Generator<Uint8Array | NarBlob, void, Uint8Array | undefined>

/**
 * Yields a NAR in order: its own bytes, and each file that is not empty in the place of its contents. A directory adds
 * no bytes; the caller resumes with its listing.
 */
export function* narPartsOf(entry: Entry): NarParts {
  yield HEAD
  yield* nodeParts(entry)
}

function* nodeParts(entry: Entry): NarParts {
  if (entry.kind === 'symlink') yield Buffer.concat([LINK, encodeNarString(entry.target)])
  else if (entry.kind === 'file') {
    yield entry.executable ? EXECUTABLE : FILE
    yield encodeNarNumber(entry.size)
    if (entry.size > 0) yield entry
    yield PADDING.subarray(0, paddingOf(entry.size))
  } else {
    yield DIRECTORY
    const listing = yield entry
    if (listing === undefined) throw new Error('the listing of a directory was not sent')
    for (const { name, entry: child } of decodeTree(listing)) {
      yield Buffer.concat([ENTRY, encodeNarString(name), NODE])
      yield* nodeParts(child)
      yield END
    }
  }
  yield END
}
