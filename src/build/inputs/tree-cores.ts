/**
 * The core of a tree is a directory with more than half of its names, such as a toolchain. Actions of Bazel differ in a few
 * inputs, so a new tree takes the core of one that is not in use, with one rename instead of a link for each file.
 */
import { dirname } from 'node:path'
import type { Digest } from '../../wire/core/digest.ts'

/** Fewer names are linked in some milliseconds. */
const CORE_ENTRIES_MIN = 1_000

export interface Subtree {
  /** Below the top of its tree, which is `.` itself. */
  readonly path: string
  readonly digest: Digest
  entryCount: number
  bytes: number
}

export const isCoreOf = (tree: { readonly entryCount: number }, { entryCount }: Subtree): boolean =>
  entryCount >= CORE_ENTRIES_MIN && entryCount * 2 > tree.entryCount

/**
 * The cores of a tree, outer ones first. `directories` has parents before their children, each with the counts of its own
 * names; those of its subdirectories are added here.
 */
export function coresOf(directories: readonly Subtree[]): Subtree[] {
  const [top, ...below] = directories
  if (top === undefined) return []
  const byPath = new Map(directories.map((directory) => [directory.path, directory]))
  for (const { path, entryCount, bytes } of below.toReversed()) {
    const parent = byPath.get(dirname(path)) ?? top
    parent.entryCount += entryCount
    parent.bytes += bytes
  }
  return below.filter((directory) => isCoreOf(top, directory))
}
