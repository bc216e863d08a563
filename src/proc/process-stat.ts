/** Reads /proc/PID/stat: see proc_pid_stat(5). */
import { closeSync, openSync, readdirSync, readFileSync, readSync } from 'node:fs'
import { hasCode } from '../base/errors.ts'

/** USER_HZ, the unit of the times in /proc; 100 on all systems that Node runs on. */
export const TICKS_PER_SECOND = 100
export const TICK_MS = 1000 / TICKS_PER_SECOND

export interface ProcessStat {
  readonly pid: number
  /** The first 15 bytes of the program's name. */
  readonly name: string
  /** Process state, e.g. `R` (runnable) or `Z` (zombie). */
  readonly state: string
  readonly parent: number
  readonly group: number
  readonly session: number
  /** CPU time of the process and its reaped children. */
  readonly cpuTicks: number
  /** CPU time of the process alone. */
  readonly ownTicks: number
  readonly threadCount: number
  /** Start time since boot. Together with the pid, it identifies a process despite pid reuse. */
  readonly startTicks: number
  readonly residentPages: number
  /** The end of its program's code in memory. A fork keeps it, and another program changes it. */
  readonly codeEnd: number
}

/** Returns undefined if the process has exited or is hidden from this user. */
export function statOf(pid: number, proc = '/proc'): ProcessStat | undefined {
  const text = readShortFile(`${proc}/${pid}/stat`)
  return text === undefined ? undefined : parseStat(pid, text)
}

const shortFile = Buffer.allocUnsafeSlow(4096)

/** Reads the first 4 KiB of a file of /proc, twice as fast as `readFileSync`. Undefined if its process has exited. */
export function readShortFile(path: string): string | undefined {
  return readUnlessExited(() => {
    const fd = openSync(path, 'r')
    try {
      return shortFile.toString('latin1', 0, readSync(fd, shortFile))
    } finally {
      closeSync(fd)
    }
  })
}

/** Like `statOf`, but returns undefined for zombies too. */
export function liveStatOf(pid: number): ProcessStat | undefined {
  const stat = statOf(pid)
  return stat?.state === 'Z' || stat?.state === 'X' ? undefined : stat
}

/** Returns the CPU time of all children that this process has reaped. Node does not tell that of a single one. */
export function cpuMsOfEndedChildren(): number {
  const text = readUnlessExited(() => readFileSync('/proc/self/stat', 'latin1')) ?? ''
  const [user = 0, system = 0] = text.slice(text.lastIndexOf(')')).split(' ').slice(14).map(Number)
  return (1000 * (user + system)) / TICKS_PER_SECOND
}

/** Derives the page size, which Node does not expose, from this process's RSS in bytes and in pages. */
export function pageBytes(
  residentBytes: number,
  proc = '/proc',
  pid: number = process.pid,
): number {
  const pages = statOf(pid, proc)?.residentPages ?? 0
  return pages > 0 ? 2 ** Math.round(Math.log2(residentBytes / pages)) : 4096
}

/** Returns the kernel's boot id. Start times are comparable only within one boot. */
export function bootId(): string {
  return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
}

export const allPids = (proc = '/proc'): number[] =>
  readdirSync(proc).map(Number).filter(Number.isInteger)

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
    ownTicks: at(14) + at(15),
    threadCount: at(20),
    startTicks: at(22),
    residentPages: at(24),
    codeEnd: at(27),
  }
}

/** Runs a read of /proc, returning undefined if the process has exited or is hidden. */
export function readUnlessExited<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch (error) {
    return ignoreExitedProcess(error)
  }
}

/** Rethrows an error unless it means that the process has exited or is hidden. */
export function ignoreExitedProcess(error: unknown): undefined {
  if (!hasCode(error, 'ENOENT', 'ESRCH', 'EACCES', 'EPERM', 'EINVAL')) throw error
}
