/** Reads /proc/PID/stat: see proc_pid_stat(5). */
import { readdirSync, readFileSync } from 'node:fs'
import { hasCode } from '../base/errors.ts'

/** Clock ticks of all times here: USER_HZ, which is 100 on all systems that Node runs on. */
export const TICKS_PER_SECOND = 100

export interface ProcessStat {
  readonly pid: number
  /** The first 15 bytes of the name of its program. */
  readonly name: string
  /** `R` for running or ready to run, `Z` for a process that its parent has not waited for. */
  readonly state: string
  readonly parent: number
  readonly group: number
  readonly session: number
  /** Processor time of the process, and of those of its children that ended and were waited for. */
  readonly cpuTicks: number
  /** Since the boot. The kernel reuses process ids, but a process id and a start time name one process. */
  readonly startTicks: number
  readonly residentPages: number
}

/** Undefined for a process that is gone, and for one that this user may not see. */
export function statOf(pid: number, proc = '/proc'): ProcessStat | undefined {
  const text = readProcess(() => readFileSync(`${proc}/${pid}/stat`, 'latin1'))
  return text === undefined ? undefined : parseStat(pid, text)
}

/** Like `statOf`, but a process that waits to be reaped counts as gone. */
export function liveStatOf(pid: number): ProcessStat | undefined {
  const stat = statOf(pid)
  return stat?.state === 'Z' || stat?.state === 'X' ? undefined : stat
}

/** Names one boot of this machine, within which start times are comparable. */
export function bootId(): string {
  return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
}

/** The numbers of all processes that this user may see. */
export const allPids = (proc = '/proc'): number[] =>
  readdirSync(proc).map(Number).filter(Number.isInteger)

/** All processes that this user may see. */
export function allProcesses(proc = '/proc'): ProcessStat[] {
  return allPids(proc).flatMap((pid) => statOf(pid, proc) ?? [])
}

function parseStat(pid: number, text: string): ProcessStat {
  // The second field is the name in parentheses, which may hold any character. The third one is at index 0 here.
  const [state = '', ...fields] = text.slice(text.lastIndexOf(')') + 2).split(' ')
  const at = (field: number): number => Number(fields[field - 4] ?? 0)
  return {
    pid,
    name: text.slice(text.indexOf('(') + 1, text.lastIndexOf(')')),
    state,
    parent: at(4),
    group: at(5),
    session: at(6),
    cpuTicks: at(14) + at(15) + at(16) + at(17),
    startTicks: at(22),
    residentPages: at(24),
  }
}

/** Undefined when the process that `read` reads of is gone, or is hidden from this user. */
export function readProcess<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch (error) {
    return ignoreGone(error)
  }
}

/** Throws every error but those of a process that is gone or hidden. */
export function ignoreGone(error: unknown): undefined {
  if (!hasCode(error, 'ENOENT', 'ESRCH', 'EACCES', 'EPERM', 'EINVAL')) throw error
}
