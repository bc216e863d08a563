/** Helpers of the store for disks: the error of a full disk, and its free space. */
import { statfsSync, type StatsFs } from 'node:fs'
import { statfs } from 'node:fs/promises'
import { isDiskFull, MeshError, messageOf } from '../base/errors.ts'

/** MESH0503 for a full disk or quota; any other error as it is. */
export function diskError(error: unknown, directory: string): unknown {
  if (!isDiskFull(error)) return error
  return new MeshError('MESH0503', `no space left in ${directory}: ${messageOf(error)}`, {
    where: directory,
    cause: error,
    hints: ['free disk space, or move the data directory with --data'],
  })
}

export interface DiskSpace {
  readonly totalBytes: number
  /** What this user may still write. */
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
