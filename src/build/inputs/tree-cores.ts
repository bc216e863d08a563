/**
 * The core of a tree is a directory with more than half of its names, such as a toolchain. Actions of Bazel differ in a few
 * inputs, so a new tree takes the core of one that is not in use, with one rename instead of a link for each file.
 */
import { dirname } from 'node:path'
import type { Digest } from '../../wire/core/digest.ts'

/** Minimum number of entries for a subdirectory to be worth reusing. Fewer can be linked in milliseconds. */
const CORE_ENTRIES_MIN = 1_000

export interface Subtree {
  /** Path relative to the tree's root, which is `.`. */
  readonly path: string
  readonly digest: Digest
  entryCount: number
  bytes: number
}

export const isDominantSubtree = (
  tree: { readonly entryCount: number },
  { entryCount }: Subtree,
): boolean => entryCount >= CORE_ENTRIES_MIN && entryCount * 2 > tree.entryCount

/**
 * Returns the directories that hold over half of a tree's entries, outermost first. `directories` lists parents before
 * children, with counts of their direct entries; this function makes the counts cumulative.
 */
export function dominantSubtreesOf(directories: readonly Subtree[]): Subtree[] {
  const [top, ...below] = directories
  if (top === undefined) return []
  const byPath = new Map(directories.map((directory) => [directory.path, directory]))
  for (const { path, entryCount, bytes } of below.toReversed()) {
    const parent = byPath.get(dirname(path)) ?? top
    parent.entryCount += entryCount
    parent.bytes += bytes
  }
  return below.filter((directory) => isDominantSubtree(top, directory))
}
