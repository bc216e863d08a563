/** The name of the Unix user who runs the client. */
import { userInfo } from 'node:os'
import { hasCode } from '../../base/errors.ts'

/** Returns the user name, or the numeric uid if there is no name, as in many containers. */
export function userName(): string {
  try {
    return userInfo().username
  } catch (error) {
    if (!hasCode(error, 'ERR_SYSTEM_ERROR')) throw error
    return String(process.getuid?.())
  }
}
