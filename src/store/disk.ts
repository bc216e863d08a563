/** The errors for a lack of space. */
import { isDiskFull, MeshError, messageOf, type MeshErrorOptions } from '../base/errors.ts'

/** The error for a write or build that needs more space than any eviction can free. Smaller ones may still succeed. */
export class TooLargeError extends MeshError {
  constructor(message: string, options?: MeshErrorOptions) {
    super('MESH0503', message, options)
  }
}

/** Wraps a disk-full or quota error as MESH0503; returns other errors unchanged. */
export function wrapDiskFullError(error: unknown, directory: string): unknown {
  if (!isDiskFull(error)) return error
  return new MeshError('MESH0503', `no space left in ${directory}: ${messageOf(error)}`, {
    where: directory,
    cause: error,
    hints: ['free disk space, or move the data directory with --data'],
  })
}
