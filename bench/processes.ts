/** What processes take: processor time and memory from /proc, traffic from `ss`. */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { hasCode } from '../src/base/errors.ts'
import { childrenOf } from '../src/proc/process-tree.ts'
import { sweeperOf } from '../test/support/sweeper.ts'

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

/** The children of a process, and the sweeper of one that is a spawner: not the builds. */
const helpersOf = (pid: number): number[] =>
  childrenOf(pid).flatMap((child) => [child, sweeperOf(child) ?? []].flat())

/** Below a process: seconds of its helpers that live, and of all processes that ended. */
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

/** How often a thread of the process or of a helper has waited, and so was woken, since it began. */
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

/** Those that have a word of their command line that begins like this. */
export function processesOf(beginning: string): number[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .map(Number)
    .filter((pid) => {
      try {
        const words = readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0')
        return words.some((word) => word.startsWith(beginning))
      } catch (error) {
        if (hasCode(error, 'ENOENT', 'ESRCH')) return false // it has ended
        throw error
      }
    })
}

/** What the TCP connections that the process has now have sent and received. */
export function connectionBytes(pid: number): number {
  const lines = execFileSync('ss', ['-tinpOH'], { encoding: 'utf8' }).split('\n')
  const own = lines.filter((line) => line.includes(`pid=${pid},`))
  const counts = own.flatMap((line) => [...line.matchAll(/ bytes_(?:sent|received):(\d+)/g)])
  return counts.reduce((sum, [, count]) => sum + Number(count), 0)
}
