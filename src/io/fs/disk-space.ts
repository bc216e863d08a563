/** The size and the free space of a file system. */
import { statfsSync, type StatsFs } from 'node:fs'
import { statfs } from 'node:fs/promises'

export interface DiskSpace {
  readonly totalBytes: number
  /** The space that this user may still write to. */
  readonly freeBytes: number
}

/**
 * Only this module calls `statfs`, since its result is easily misread: blocks are counted in units of `frsize`, while
 * `bsize` is the size of transfers.
 */
export async function diskSpace(path: string): Promise<DiskSpace> {
  const stats = await statfs(path)
  return spaceOf(stats)
}

/** The same without waking another thread, for whoever asks all the time. */
export const diskSpaceNow = (path: string): DiskSpace => spaceOf(statfsSync(path))

/**
 * `frsize` is missing in older versions of Node, and 0 on some file systems: blocks are then counted in units of
 * `bsize`.
 */
export function spaceOf({
  blocks,
  bavail,
  bsize,
  frsize,
}: Pick<StatsFs, 'blocks' | 'bavail' | 'bsize' | 'frsize'>): DiskSpace {
  const unitBytes = frsize || bsize
  return { totalBytes: blocks * unitBytes, freeBytes: bavail * unitBytes }
}
