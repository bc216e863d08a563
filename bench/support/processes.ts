/** Resource usage of processes: CPU time and memory from /proc, traffic from `ss`. */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { hasCode } from '../../src/base/errors.ts'
import { childrenOf } from '../../src/proc/process-tree.ts'
import { sweeperOf } from '../../test/support/sweeper.ts'

/** USER_HZ: 100 on every Linux that Node runs on. */
const TICKS_PER_SECOND = 100

/** User and system seconds, of the process itself and of children that ended. */
function secondsOf(pid: number): { readonly own: number; readonly ended: number } {
  const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
  // The second field, the name, may hold spaces; the third follows its closing parenthesis.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  const seconds = (at: number): number =>
    (Number(fields[at]) + Number(fields[at + 1])) / TICKS_PER_SECOND
  return { own: seconds(11), ended: seconds(13) }
}

/** User and system seconds of the process itself, without its children. */
export const ownCpuSeconds = (pid: number): number => secondsOf(pid).own

/** Returns a process's children and any spawner's sweeper, but not the builds. */
const helpersOf = (pid: number): number[] =>
  childrenOf(pid).flatMap((child) => [child, sweeperOf(child) ?? []].flat())

/** Returns the CPU seconds of a process's running helpers and of its exited descendants. */
export function cpuSecondsBelow(pid: number): { readonly living: number; readonly ended: number } {
  const children = helpersOf(pid).map(secondsOf)
  return {
    living: children.reduce((sum, { own }) => sum + own, 0),
    ended: children.reduce((sum, { ended }) => sum + ended, secondsOf(pid).ended),
  }
}

const family = (pid: number): number[] => [pid, ...helpersOf(pid)]

export function cpuSeconds(pids: readonly number[]): number {
  return pids.flatMap(family).reduce((sum, pid) => sum + ownCpuSeconds(pid), 0)
}

/** Returns the total voluntary context switches of the process and its helpers. */
export function wakeUps(pid: number): number {
  const threads = family(pid).flatMap((member) =>
    readdirSync(`/proc/${member}/task`).map((thread) => `/proc/${member}/task/${thread}/status`),
  )
  return threads.reduce((sum, path) => {
    const count = /^voluntary_ctxt_switches:\s+(\d+)$/m.exec(readFileSync(path, 'utf8'))?.[1]
    return sum + Number(count ?? 0)
  }, 0)
}

/** Resident memory of the process and its helpers. */
export function residentBytes(pid: number): number {
  return family(pid).reduce((sum, member) => {
    const kibibytes = /^VmRSS:\s+(\d+) kB$/m.exec(
      readFileSync(`/proc/${member}/status`, 'utf8'),
    )?.[1]
    return sum + Number(kibibytes ?? 0) * 1024
  }, 0)
}

/** Returns the pids of processes with an argument that starts with `beginning`. */
export function processesOf(beginning: string): number[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .map(Number)
    .filter((pid) => {
      try {
        const words = readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0')
        return words.some((word) => word.startsWith(beginning))
      } catch (error) {
        if (hasCode(error, 'ENOENT', 'ESRCH')) return false // the process has exited
        throw error
      }
    })
}

/** Returns the bytes sent and received on the process's open TCP connections. */
export function connectionBytes(pid: number): number {
  const lines = execFileSync('ss', ['-tinpOH'], { encoding: 'utf8' }).split('\n')
  const own = lines.filter((line) => line.includes(`pid=${pid},`))
  const counts = own.flatMap((line) => [...line.matchAll(/ bytes_(?:sent|received):(\d+)/g)])
  return counts.reduce((sum, [, count]) => sum + Number(count), 0)
}

/** The highest resident memory that the process has had. */
export const peakResidentBytes = (pid: number): number =>
  1024 * Number(/^VmHWM:\s+(\d+) kB$/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1])
