/** Translates disk-full errors. */
import { isDiskFull, MeshError, messageOf } from '../base/errors.ts'

/** Wraps a disk-full or quota error as MESH0503; returns other errors unchanged. */
export function wrapDiskFullError(error: unknown, directory: string): unknown {
  if (!isDiskFull(error)) return error
  return new MeshError('MESH0503', `no space left in ${directory}: ${messageOf(error)}`, {
    where: directory,
    cause: error,
    hints: ['free disk space, or move the data directory with --data'],
  })
}
