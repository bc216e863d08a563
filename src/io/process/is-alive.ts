/** Whether a process of this pid namespace exists. */
import { hasCode } from '../../base/errors.ts'

export function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return true
  } catch (error) {
    // The process belongs to another user.
    return hasCode(error, 'EPERM')
  }
}
