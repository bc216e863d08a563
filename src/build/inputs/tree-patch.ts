/**
 * Turns a tree of hard links into a similar one in place. Two compiles of a project share most of their headers, so this
 * takes a few system calls where a new tree takes several for each header.
 */
import { rmdirSync, unlinkSync } from 'node:fs'
import { basename, dirname } from 'node:path'
import type { FileEntry, DirectoryToMaterialize } from '../../files/threads/materialize-job.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import {
  compareNames,
  encodeTree,
  sameEntry,
  TREE_DEPTH_MAX,
  type Entry,
  type Tree,
  type TreeEntry,
} from '../../wire/core/tree.ts'
import type { DecodedListings } from '../../store/trees/decoded-listings.ts'

/** Maximum listing size (about 5,000 names) of a changed directory. Above it, the tree is not patched. */
const LISTING_BYTES_MAX = 400 * 1024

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
  readonly from: BlobRef | undefined
  readonly to: BlobRef | undefined
}

/** Diffs two trees. Returns undefined if there are more than `changesMax` changes, or a listing is unavailable. */
export async function diffTrees(
  listings: DecodedListings,
  old: BlobRef,
  wanted: BlobRef,
  changesMax: number,
): Promise<Patch | undefined> {
  const patch: Patch = { removed: [], added: [] }
  const pairs: Pair[] = [{ path: '', depth: 0, from: old, to: wanted }]
  for (const pair of pairs) {
    const sizeBytes = Math.max(pair.from?.size ?? 0, pair.to?.size ?? 0)
    if (sizeBytes > LISTING_BYTES_MAX || pair.depth >= TREE_DEPTH_MAX) return undefined
    const from = pair.from ? await listings.read(pair.from.digest) : []
    const to = pair.to ? await listings.read(pair.to.digest) : []
    if (from === undefined || to === undefined) return undefined
    for (const { name, before, after } of differencesOf(from, to)) {
      const path = `${pair.path}/${name}`
      const below = {
        from: before?.kind === 'dir' ? before : undefined,
        to: after?.kind === 'dir' ? after : undefined,
      }
      if (below.from ?? below.to) pairs.push({ path, depth: pair.depth + 1, ...below })
      if (below.from && below.to) continue
      if (before) patch.removed.push({ path, entry: before })
      if (after) patch.added.push({ path, entry: after })
    }
    if (sizeOfPatch(patch) > changesMax) return undefined
  }
  return patch
}

interface Difference {
  readonly name: string
  readonly before: Entry | undefined
  readonly after: Entry | undefined
}

/** Compares two listings in one pass, since both are sorted. */
function differencesOf(from: Tree, to: Tree): Difference[] {
  const found: Difference[] = []
  let at = 0
  for (const { name, entry: after } of to) {
    let old = from[at]
    for (; old && old.name !== name && compareNames(old.name, name) < 0; old = from[++at])
      found.push({ name: old.name, before: old.entry, after: undefined })
    const before = old?.name === name ? old.entry : undefined
    if (before) at++
    if (!before || !sameEntry(before, after)) found.push({ name, before, after })
  }
  for (const { name, entry } of from.slice(at))
    found.push({ name, before: entry, after: undefined })
  return found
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
