/** The error of a full disk. */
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
