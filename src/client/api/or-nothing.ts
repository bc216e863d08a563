/** Turns the daemon's "not found" into undefined, for callers that only test whether a name exists. */
import { hasCode, MeshError, type ErrorCode } from '../../base/errors.ts'

/** Throws MESH0601 where nothing has the name that is asked for. Several things may have it. */
export async function checkKnown(asked: Promise<unknown>): Promise<void> {
  try {
    await asked
  } catch (error) {
    if (!hasCode(error, 'MESH0602')) throw error
  }
}

/** Undefined where there is no such thing, or where the answer is another of these errors. */
export async function orNothing<T>(
  asked: Promise<T>,
  ...others: readonly ErrorCode[]
): Promise<T | undefined> {
  try {
    return await asked
  } catch (error) {
    if (error instanceof MeshError && ['MESH0601', ...others].includes(error.code)) return undefined
    throw error
  }
}
