/** The name of the Unix user who runs the client. */
import { userInfo } from 'node:os'
import { hasCode } from '../../base/errors.ts'

/** The user's number where there is no name for it, as in many containers. */
export function userName(): string {
  try {
    return userInfo().username
  } catch (error) {
    if (!hasCode(error, 'ERR_SYSTEM_ERROR')) throw error
    return String(process.getuid?.())
  }
}
