/** Builds a binary cache's `HASH.ls` file: a store object's files with their offsets in the NAR. */
import { decodeTree, type Entry } from '../../wire/core/tree.ts'
import { paddingOf } from '../../formats/nar-parser.ts'
import { encodeNarString, NAR_WORDS } from '../../formats/nar-writer.ts'
import type { BlobStreamer } from './nar.ts'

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

const NUMBER_BYTES = 8
const sizeOf = (...buffers: readonly Uint8Array[]): number =>
  buffers.reduce((sum, piece) => sum + piece.byteLength, 0)

/** Computes the listing from directory blobs only, without reading file contents. */
export async function narListingOf(entry: Entry, pour: BlobStreamer): Promise<NarListing> {
  let at = sizeOf(NAR_WORDS.head)
  const list = async (one: Entry): Promise<Listed> => {
    if (one.kind === 'symlink') {
      at += sizeOf(NAR_WORDS.link, encodeNarString(one.target), NAR_WORDS.end)
      return { type: 'symlink', target: one.target }
    }
    if (one.kind === 'file') {
      const narOffset =
        at + sizeOf(one.executable ? NAR_WORDS.executable : NAR_WORDS.file) + NUMBER_BYTES
      at = narOffset + one.size + paddingOf(one.size) + sizeOf(NAR_WORDS.end)
      return {
        type: 'regular',
        size: one.size,
        ...(one.executable ? { executable: true } : {}),
        narOffset,
      }
    }
    const pieces: Uint8Array[] = []
    await pour(one, async (bytes) => void pieces.push(Buffer.from(bytes)))
    at += sizeOf(NAR_WORDS.directory)
    const entries: [string, Listed][] = []
    for (const { name, entry: child } of decodeTree(Buffer.concat(pieces))) {
      at += sizeOf(NAR_WORDS.entry, encodeNarString(name), NAR_WORDS.node)
      entries.push([name, await list(child)])
      at += sizeOf(NAR_WORDS.end)
    }
    at += sizeOf(NAR_WORDS.end)
    return { type: 'directory', entries: Object.fromEntries(entries) }
  }
  return { version: 1, root: await list(entry) }
}
