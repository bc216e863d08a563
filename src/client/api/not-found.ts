/** Turns the daemon's "not found" into undefined, for callers that only test whether a name exists. */
import { hasCode, MeshError, type ErrorCode } from '../../base/errors.ts'

/** Awaits a lookup by name and throws MESH0601 if nothing matches. An ambiguous name is not an error. */
export async function checkNameExists(asked: Promise<unknown>): Promise<void> {
  try {
    await asked
  } catch (error) {
    if (!hasCode(error, 'MESH0602')) throw error
  }
}

/** Returns undefined if the lookup fails with "not found" or one of the codes in `others`. */
export async function ignoreNotFound<T>(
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
