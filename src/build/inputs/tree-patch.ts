/**
 * Turns a tree of hard links into a similar one in place. Two compiles of a project share most of their headers, so this
 * takes a few system calls where a new tree takes several for each header.
 */
import { rmdirSync, unlinkSync } from 'node:fs'
import { basename, dirname } from 'node:path'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { FileEntry, DirectoryToMaterialize } from '../../files/threads/materialize-job.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import {
  decodeTree,
  encodeTree,
  sameEntry,
  TREE_DEPTH_MAX,
  type Entry,
  type TreeEntry,
} from '../../wire/core/tree.ts'

const LISTINGS_MAX = 256
/** Maximum listing size (about 1,000 names) of a changed directory. Above it, the tree is not patched. */
const LISTING_BYTES_MAX = 80 * 1024

type Listing = ReadonlyMap<string, Entry>

interface Change {
  /** Path from the tree's root, with a leading slash. */
  readonly path: string
  readonly entry: Entry
}

/** The entries to remove from and add to a tree. Both lists have parents before their children. */
export interface Patch {
  readonly removed: Change[]
  readonly added: Change[]
}

export const sizeOfPatch = ({ removed, added }: Patch): number => removed.length + added.length

export const changedFilesOf = (changes: readonly Pick<Change, 'entry'>[]): FileEntry[] =>
  changes.map(({ entry }) => entry).filter((entry) => entry.kind === 'file')

interface Pair {
  readonly path: string
  readonly depth: number
  readonly from?: BlobRef
  readonly to?: BlobRef
}

export class TreeDiffs {
  readonly #store: Pick<BlobStore, 'read'>
  readonly #listings = new BoundedMap<Digest, Listing>(LISTINGS_MAX)

  constructor(store: Pick<BlobStore, 'read'>) {
    this.#store = store
  }

  /** Diffs two trees. Returns undefined if there are more than `changesMax` changes, or a listing is unavailable. */
  async between(old: BlobRef, wanted: BlobRef, changesMax: number): Promise<Patch | undefined> {
    const patch: Patch = { removed: [], added: [] }
    const pairs: Pair[] = [{ path: '', depth: 0, from: old, to: wanted }]
    for (const pair of pairs) {
      const [from, to] = [await this.#listingOf(pair.from), await this.#listingOf(pair.to)]
      if (from === undefined || to === undefined || pair.depth >= TREE_DEPTH_MAX) return undefined
      const compare = (name: string, before?: Entry, after?: Entry): void => {
        if (before && after && sameEntry(before, after)) return
        const path = `${pair.path}/${name}`
        const below = {
          ...(before?.kind === 'dir' && { from: before }),
          ...(after?.kind === 'dir' && { to: after }),
        }
        if (below.from ?? below.to) pairs.push({ path, depth: pair.depth + 1, ...below })
        if (below.from && below.to) return
        if (before) patch.removed.push({ path, entry: before })
        if (after) patch.added.push({ path, entry: after })
      }
      for (const [name, entry] of from) compare(name, entry, to.get(name))
      for (const [name, entry] of to) if (!from.has(name)) compare(name, undefined, entry)
      if (sizeOfPatch(patch) > changesMax) return undefined
    }
    return patch
  }

  async #listingOf(ref: BlobRef | undefined): Promise<Listing | undefined> {
    if (ref === undefined) return new Map()
    let listing = this.#listings.get(ref.digest)
    if (listing === undefined) {
      const bytes = await this.#store.read(ref.digest, OBJECT_BYTES_MAX)
      if (bytes === undefined || bytes.byteLength > LISTING_BYTES_MAX) return undefined
      listing = new Map(decodeTree(bytes).map(({ name, entry }) => [name, entry]))
    }
    this.#listings.setNewest(ref.digest, listing)
    return listing
  }
}

/**
 * Deletes the removed entries, and returns each changed directory with a listing of its added entries, new directories
 * after their parents. Materializing these completes the patch and restores the directories' mtimes.
 */
export function applyPatchRemovals(
  top: string,
  { removed, added }: Patch,
): DirectoryToMaterialize[] {
  const changed = new Map<string, TreeEntry[]>()
  for (const { path, entry } of removed.toReversed()) {
    if (entry.kind === 'dir') rmdirSync(top + path)
    else unlinkSync(top + path)
    changed.set(dirname(path), []).delete(path)
  }
  for (const { path, entry } of added) {
    const entries = changed.get(dirname(path)) ?? []
    entries.push({ name: basename(path), entry })
    changed.set(dirname(path), entries)
    if (entry.kind === 'dir') changed.set(path, [])
  }
  return Array.from(changed, ([path, entries]) => ({ path: top + path, tree: encodeTree(entries) }))
}

/** Whether the patch changes anything in this directory, which is relative to the top. */
export const patchTouchesDirectory = ({ removed, added }: Patch, directory: string): boolean =>
  [...removed, ...added].some(({ path }) => path.startsWith(`/${directory}/`))
