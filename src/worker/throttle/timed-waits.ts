/**
 * Finds out whether a process may have a timeout on its children, from the system calls in which its threads wait.
 * Test harnesses have such timeouts, and a pause could make a test fail.
 */
import { readdirSync } from 'node:fs'
import { constants } from 'node:os'
import { readShortFile, readUnlessExited, type ProcessStat } from '../../proc/process-stat.ts'

/** A process with more threads is assumed to have a timeout. */
const THREADS_MAX = 256
const ALARM_BIT = 1 << (constants.signals.SIGALRM - 1)

/** Tells from a call's arguments whether it waits without a timeout. */
type IsEndless = (args: readonly string[]) => boolean
const always: IsEndless = () => true
const nullAt =
  (at: number): IsEndless =>
  (args) =>
    args[at] === '0x0'
const minusOneAt =
  (at: number): IsEndless =>
  (args) =>
    args[at]?.endsWith('ffffffff') === true

/** The calls that can wait without a timeout, with their numbers on x86-64 and on arm64. */
const WAITS = {
  read: [0, 63, always],
  wait4: [61, 260, always],
  waitid: [247, 95, always],
  rt_sigsuspend: [130, 133, always],
  rt_sigtimedwait: [128, 137, nullAt(2)],
  futex: [202, 98, nullAt(3)],
  poll: [7, undefined, minusOneAt(2)],
  ppoll: [271, 73, nullAt(2)],
  select: [23, undefined, nullAt(4)],
  pselect6: [270, 72, nullAt(4)],
  epoll_wait: [232, undefined, minusOneAt(3)],
  epoll_pwait: [281, 22, minusOneAt(3)],
} as const

const BY_NUMBER = new Map(
  Object.values(WAITS).map(([x64, arm64, isEndless]) => [
    String(process.arch === 'x64' ? x64 : process.arch === 'arm64' ? arm64 : undefined),
    isEndless,
  ]),
)

/** Classifies the text of /proc/PID/syscall. Undefined if the thread runs, or is in no system call. */
function isTimedWait(text: string): boolean | undefined {
  const [number = '', ...args] = text.trim().split(' ')
  if (number === 'running' || number === '-1') return undefined
  return BY_NUMBER.get(number)?.(args) !== true
}

/** Returns undefined if a thread is busy, so that the answer is not known now. */
export function hasTimeout({ pid, caughtSignals, threadCount }: ProcessStat): boolean | undefined {
  if ((caughtSignals & ALARM_BIT) !== 0 || threadCount > THREADS_MAX) return true
  let isKnown = true
  for (const thread of readUnlessExited(() => readdirSync(`/proc/${pid}/task`)) ?? []) {
    const text = readShortFile(`/proc/${pid}/task/${thread}/syscall`)
    const isTimed = text === undefined ? undefined : isTimedWait(text)
    if (isTimed === true) return true
    isKnown &&= isTimed === false
  }
  return isKnown ? false : undefined
}

/** For a shell, such as bash in `read -t`. Its signal handlers and its other system calls tell nothing. */
export function waitsWithTimeout({ pid }: ProcessStat): boolean {
  const [number = '', ...args] = readShortFile(`/proc/${pid}/syscall`)?.trim().split(' ') ?? []
  return BY_NUMBER.get(number)?.(args) === false
}
