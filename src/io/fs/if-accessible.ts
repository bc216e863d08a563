/** Wraps a synchronous file access so that a missing or inaccessible file gives undefined. */
import { hasCode } from '../../base/errors.ts'

const ABSENT = ['ENOENT', 'ENOTDIR', 'EACCES', 'EISDIR', 'ELOOP']

/** Returns `look()`, or undefined if the file is missing or inaccessible. `more` adds error codes to ignore. */
export function ifAccessible<T>(look: () => T, ...more: readonly string[]): T | undefined {
  try {
    return look()
  } catch (error) {
    if (hasCode(error, ...ABSENT, ...more)) return undefined
    throw error
  }
}
