/** Builds a binary cache's `HASH.ls` file: a store object's files with their offsets in the NAR. */
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import { paddingOf } from '../formats/nar-parser.ts'
import { encodeNarString, type BlobStreamer } from './nar.ts'

type Listed =
  | {
      readonly type: 'regular'
      readonly size: number
      readonly executable?: true
      readonly narOffset: number
    }
  | { readonly type: 'symlink'; readonly target: string }
  | { readonly type: 'directory'; readonly entries: Readonly<Record<string, Listed>> }

export interface NarListing {
  readonly version: 1
  readonly root: Listed
}

const sizeOf = (...words: readonly string[]): number =>
  words.reduce((sum, word) => sum + encodeNarString(word).byteLength, 0)
const START = sizeOf('nix-archive-1')
const END = sizeOf(')')
const FILE = sizeOf('(', 'type', 'regular', 'contents') + 8
const EXECUTABLE = sizeOf('executable', '')
const LINK = sizeOf('(', 'type', 'symlink', 'target')
const DIRECTORY = sizeOf('(', 'type', 'directory')
const ENTRY = sizeOf('entry', '(', 'name', 'node')

/** Computes the listing from directory blobs only, without reading file contents. */
export async function narListingOf(entry: Entry, pour: BlobStreamer): Promise<NarListing> {
  let at = START
  const list = async (one: Entry): Promise<Listed> => {
    if (one.kind === 'symlink') {
      at += LINK + sizeOf(one.target) + END
      return { type: 'symlink', target: one.target }
    }
    if (one.kind === 'file') {
      const narOffset = at + FILE + (one.executable ? EXECUTABLE : 0)
      at = narOffset + one.size + paddingOf(one.size) + END
      return {
        type: 'regular',
        size: one.size,
        ...(one.executable ? { executable: true } : {}),
        narOffset,
      }
    }
    const pieces: Uint8Array[] = []
    await pour(one, async (bytes) => void pieces.push(Buffer.from(bytes)))
    at += DIRECTORY
    const entries: [string, Listed][] = []
    for (const { name, entry: child } of decodeTree(Buffer.concat(pieces))) {
      at += ENTRY + sizeOf(name)
      entries.push([name, await list(child)])
      at += END
    }
    at += END
    return { type: 'directory', entries: Object.fromEntries(entries) }
  }
  return { version: 1, root: await list(entry) }
}
