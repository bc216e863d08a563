/** Imports a root directory (e.g. from debootstrap) as an image, skipping and counting unsupported files. */
import { accessSync, constants, type BigIntStats } from 'node:fs'
import { MeshError } from '../../base/errors.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { ingest, type IngestSink } from '../ingest.ts'
import { describeFileType } from '../file-errors.ts'
import type { WalkedFile } from '../walk.ts'
import { isInRuntimeDirectory, type SkippedFiles } from './skipped-files.ts'

/** Imports a directory as an image. Throws MESH0207 for an unreadable file, unless `skipsUnreadable` is set. */
export async function readDirectory(
  to: { readonly sink: IngestSink; readonly leftOut: SkippedFiles },
  path: string,
  options: { readonly skipsUnreadable: boolean; readonly signal?: AbortSignal },
): Promise<Entry> {
  const { sink, leftOut } = to
  const leaveOut = ({ path: at, relative, stat }: WalkedFile): boolean => {
    if (isInRuntimeDirectory(relative)) leftOut.add('system', relative)
    else if (!isHeld(stat)) leftOut.add(reasonOf(stat), relative)
    else if (stat.isSymbolicLink() || isReadable(at, stat)) return false
    else if (options.skipsUnreadable) leftOut.add('unreadable', relative)
    else
      throw new MeshError('MESH0207', `${at} cannot be read by this user`, {
        where: at,
        hints: [
          'run it as the user who made the directory, as root, or under fakeroot',
          'leave out what cannot be read: --skip-unreadable',
        ],
      })
    return true
  }
  const { signal } = options
  return ingest(sink, path, { leaveOut, ...(signal === undefined ? {} : { signal }) })
}

const isHeld = (stat: BigIntStats): boolean =>
  stat.isFile() || stat.isDirectory() || stat.isSymbolicLink()

function reasonOf(stat: BigIntStats): 'socket' | 'pipe' | 'device' | 'special' {
  const kind = describeFileType(stat)
  return kind === 'socket' || kind === 'pipe' || kind === 'device' ? kind : 'special'
}

function isReadable(path: string, stat: BigIntStats): boolean {
  try {
    accessSync(path, constants.R_OK | (stat.isDirectory() ? constants.X_OK : 0))
    return true
  } catch {
    // Any error here would also make the read fail.
    return false
  }
}
