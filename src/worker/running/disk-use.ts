/** Measures a build's disk usage and output size by walking its directories. */
import { lstatSync, readdirSync, type Stats } from 'node:fs'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { IMAGE_CHANGES_DIRECTORY, WRITABLE_DIRECTORIES } from '../sandbox/sandbox-layout.ts'

/** Number of entries to scan before yielding to the event loop. */
const BATCH = 500
/** Maximum number of entries to scan; the rest is not counted. */
const ENTRIES_MAX = 2_000_000
/** Maximum number of hard-linked inodes to remember. Further ones may be counted twice. */
const LINKED_MAX = 100_000
/** Overhead charged per entry, so that a million empty files count too. */
const ENTRY_BYTES = 256

export interface DiskUse {
  readonly bytes: number
  /** Apparent size of the outputs. Holes in sparse files count, because they are stored and sent as bytes. */
  readonly outputBytes: number
}

/**
 * Returns the attempt's start time by the file system's clock. Call before the build starts. `out` is created for each
 * attempt before its other directories are filled.
 */
export const attemptStartCtimeMs = (directory: string): number =>
  lstatSync(join(directory, 'out'), { throwIfNoEntry: false })?.ctimeMs ?? 0

/** Measures the attempt in `directory`. Concurrent changes may be missed. Stops early once `isOver` is true. */
export async function readDiskUse(
  directory: string,
  { beganAtMs, isOver }: { readonly beganAtMs: number; readonly isOver: () => boolean },
): Promise<DiskUse> {
  let bytes = 0
  // The output directory itself does not count.
  let outputBytes = -ENTRY_BYTES
  let count = 0
  const linked = new Set<number>()
  const pending = [...WRITABLE_DIRECTORIES, IMAGE_CHANGES_DIRECTORY].map((name) => ({
    path: Buffer.from(join(directory, name)),
    isOutput: name === 'out',
    isTop: true,
  }))
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    const { path, isOutput, isTop } = next
    const stat = look(path)
    if (stat === undefined) continue
    count += 1
    const isCounted = stat.nlink > 1 && !stat.isDirectory() && linked.has(stat.ino)
    if (!isCounted) {
      bytes += 512 * stat.blocks + ENTRY_BYTES
      if (isOutput) outputBytes += stat.isFile() ? stat.size : ENTRY_BYTES
      if (stat.nlink > 1 && linked.size < LINKED_MAX) linked.add(stat.ino)
    }
    // Skip a reused directory whose ctime has not changed: it is still empty.
    if (stat.isDirectory() && !(isTop && stat.ctimeMs < beganAtMs))
      for (const name of namesIn(path))
        pending.push({
          path: Buffer.concat([path, Buffer.from('/'), name]),
          isOutput,
          isTop: false,
        })
    if (count >= ENTRIES_MAX) break
    if (count % BATCH === 0) {
      await setImmediate()
      if (isOver()) break
    }
  }
  return { bytes, outputBytes: Math.max(0, outputBytes) }
}

/** Returns the file's stats, or undefined if it has vanished or is inaccessible. */
function look(path: Buffer): Stats | undefined {
  return ifAccessible(() => lstatSync(path, { throwIfNoEntry: false }), 'ENAMETOOLONG')
}

/** Lists names as bytes, because a build may create names that are not UTF-8. */
function namesIn(path: Buffer): Buffer[] {
  return ifAccessible(() => readdirSync(path, { encoding: 'buffer' }), 'ENAMETOOLONG') ?? []
}
