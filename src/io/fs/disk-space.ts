/** The size and the free space of a file system. */
import { statfsSync, type StatsFs } from 'node:fs'
import { statfs } from 'node:fs/promises'

export interface DiskSpace {
  readonly totalBytes: number
  /** Space available to this user. */
  readonly freeBytes: number
  /** Absent if the file system has no limit, as btrfs. */
  readonly inodes?: { readonly total: number; readonly free: number }
}

/**
 * Only this module calls `statfs`, since its result is easily misread: blocks are counted in units of `frsize`, while
 * `bsize` is the size of transfers.
 */
export async function diskSpace(path: string): Promise<DiskSpace> {
  const stats = await statfs(path)
  return diskSpaceOfStatfs(stats)
}

/** Synchronous `diskSpace`, which is cheaper for frequent callers. */
export const diskSpaceSync = (path: string): DiskSpace => diskSpaceOfStatfs(statfsSync(path))

export const fileSystemTypeOf = (path: string): number => statfsSync(path).type

/** `frsize` is missing in older versions of Node, and 0 on some file systems: blocks are then counted in units of `bsize`. */
export function diskSpaceOfStatfs({
  blocks,
  bavail,
  bsize,
  frsize,
  files = 0,
  ffree = 0,
}: Pick<StatsFs, 'blocks' | 'bavail' | 'bsize' | 'frsize'> & Partial<StatsFs>): DiskSpace {
  const unitBytes = frsize || bsize
  const space = { totalBytes: blocks * unitBytes, freeBytes: bavail * unitBytes }
  return files > 0 ? { ...space, inodes: { total: files, free: ffree } } : space
}
