/** Finds the files and directories that a store does not have completely. */
import { hasCode } from '../base/errors.ts'
import { nextTurn } from '../io/async/map-limited.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import type { BlobRef } from '../wire/core/digest.ts'
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import type { BlobStore } from './blob-store.ts'
import type { RetainedEntry } from './retention/retained-entry.ts'

const LISTINGS_PER_TURN = 64

export type BlobEntry = Exclude<Entry, { kind: 'symlink' }>
type Store = Pick<BlobStore, 'missing' | 'read'>

export const retainedToBlobEntry = ({ kind, digest, size }: RetainedEntry): BlobEntry =>
  kind === 'dir' ? { kind, digest, size } : { kind, digest, size, executable: false }

export const isBlobEntry = (entry: Entry): entry is BlobEntry =>
  entry.kind !== 'symlink' && entry.size > 0

/** Returns the entries with any missing blob. Like `missing`, it marks the present blobs as used. */
export async function findIncompleteEntries<T extends Entry>(
  store: Store,
  entries: readonly T[],
): Promise<T[]> {
  const roots = entries.filter((entry): entry is T & BlobEntry => isBlobEntry(entry))
  const absent = new Set((await store.missing(roots)).map(({ digest }) => digest))
  const lacking: T[] = []
  for (const root of roots)
    if (absent.has(root.digest) || (root.kind === 'dir' && !(await hasContents(store, root))))
      lacking.push(root)
  return lacking
}

async function hasContents(store: Store, root: BlobRef): Promise<boolean> {
  const listings = new Set([root.digest])
  let count = 0
  try {
    for (const digest of listings) {
      if (count++ % LISTINGS_PER_TURN === 0) await nextTurn()
      const bytes = await store.read(digest, OBJECT_BYTES_MAX)
      if (bytes === undefined) return false
      const children = decodeTree(bytes)
        .map(({ entry }) => entry)
        .filter(isBlobEntry)
      if ((await store.missing(children)).length > 0) return false
      for (const child of children) if (child.kind === 'dir') listings.add(child.digest)
    }
  } catch (error) {
    if (hasCode(error, 'MESH0210', 'MESH0211', 'MESH0502')) return false
    throw error
  }
  return true
}
