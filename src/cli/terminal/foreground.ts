/** Whether this process may use the terminal that it was started from: see proc_pid_stat(5) and tcgetpgrp(3). */
import { readFileSync } from 'node:fs'

/** Returns true if this process is in its terminal's foreground, or has no controlling terminal. */
export function isInForeground(): boolean {
  let text
  try {
    text = readFileSync('/proc/self/stat', 'latin1')
  } catch {
    return true
  }
  // The second field is the name in parentheses, which may hold any character.
  const [, , group, , , terminalGroup] = text.slice(text.lastIndexOf(')') + 2).split(' ')
  return Number(terminalGroup) <= 0 || terminalGroup === group
}
