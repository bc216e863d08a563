/** Wraps a synchronous file access so that a missing or inaccessible file gives undefined. */
import { hasCode } from '../../base/errors.ts'

const ABSENT = ['ENOENT', 'ENOTDIR', 'EACCES', 'EISDIR', 'ELOOP']

/** Undefined where the file that `look` reads is not there for this user. `more` has other codes that mean so. */
export function ifThere<T>(look: () => T, ...more: readonly string[]): T | undefined {
  try {
    return look()
  } catch (error) {
    if (hasCode(error, ...ABSENT, ...more)) return undefined
    throw error
  }
}
