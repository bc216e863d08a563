/** Lists a directory, treating a missing or unreadable one as empty. */
import { readdirSync } from 'node:fs'
import { hasCode } from '../../base/errors.ts'

export function readdirOrEmptySync(directory: string): string[] {
  try {
    return readdirSync(directory)
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'EACCES', 'ENOTDIR')) return []
    throw error
  }
}
