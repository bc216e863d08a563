/** Finds the files and directories that a store does not have completely. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { hasCode } from '../base/errors.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import { sha256, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { decodeTree, type Entry } from '../wire/core/tree.ts'
import type { BlobStore } from './blob-store.ts'
import type { RetainedEntry } from './retention/retained-entry.ts'
import type { CompleteTrees } from './trees/complete-trees.ts'
import { WalkedDirectories, type DirectoryPlace } from './trees/walked-directories.ts'

const LISTINGS_PER_TURN = 64

export type BlobEntry = Exclude<Entry, { kind: 'symlink' }>
type Store = Pick<BlobStore, 'missing' | 'read'> & { readonly completeTrees?: CompleteTrees }

export const retainedToBlobEntry = ({ kind, digest, size }: RetainedEntry): BlobEntry =>
  kind === 'dir' ? { kind, digest, size } : { kind, digest, size, executable: false }

export const isBlobEntry = (entry: Entry): entry is BlobEntry =>
  entry.kind !== 'symlink' && entry.size > 0

/**
 * Returns the entries with any missing blob. Like `missing`, it marks the present blobs as used, unless `isUse` is false. It
 * skips the store's `completeTrees`, and adds to them.
 */
export async function findIncompleteEntries<T extends Entry>(
  store: Store,
  entries: readonly T[],
  { isUse = true }: { readonly isUse?: boolean } = {},
): Promise<T[]> {
  const roots = entries.filter((entry): entry is T & BlobEntry => isBlobEntry(entry))
  const absent = new Set((await store.missing(roots)).map(({ digest }) => digest))
  const lacking: T[] = []
  for (const root of roots)
    if (absent.has(root.digest)) lacking.push(root)
    else if (root.kind === 'dir') {
      const walked = new WalkedDirectories()
      if (!(await hasContents(store, root, { walked, isUse }))) lacking.push(root)
      await store.completeTrees?.learn(walked, { isUse })
    }
  return lacking
}

async function hasContents(
  store: Store,
  root: BlobRef,
  { walked, isUse }: { readonly walked: WalkedDirectories; readonly isUse: boolean },
): Promise<boolean> {
  const { completeTrees } = store
  const found = new Map<Digest, DirectoryPlace>()
  /** Returns false for a directory that is known to be complete. */
  const meet = ({ digest, size }: BlobRef, parent?: DirectoryPlace): boolean => {
    const known = isUse ? completeTrees?.use(digest) : completeTrees?.find(digest)
    walked.hasSkipped ||= known !== undefined
    if (known === undefined && !found.has(digest))
      found.set(digest, { digest, parent, bytes: size })
    if (parent !== undefined) parent.bytes += known?.bytes ?? 0
    return known === undefined
  }
  meet(root)
  let count = 0
  try {
    for (const place of found.values()) {
      if (count++ % LISTINGS_PER_TURN === 0) await nextTurn()
      const bytes = await store.read(place.digest, OBJECT_BYTES_MAX)
      if (bytes === undefined) return false
      const listing = decodeTree(bytes)
      // `read` need not verify.
      if (completeTrees !== undefined && sha256(bytes) === place.digest) walked.add(place, listing)
      const children = listing
        .map(({ entry }) => entry)
        .filter(isBlobEntry)
        .filter((child) => child.kind === 'file' || meet(child, place))
      for (const { kind, size } of children) if (kind === 'file') place.bytes += size
      if ((await store.missing(children)).length > 0) return false
    }
  } catch (error) {
    if (hasCode(error, 'MESH0210', 'MESH0211', 'MESH0502')) return false
    throw error
  }
  return true
}
