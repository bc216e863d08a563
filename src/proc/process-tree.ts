/** Lists a process's descendants using /proc/PID/task/TID/children. */
import { readdirSync, readFileSync } from 'node:fs'
import { readUnlessExited, statOf, type ProcessStat } from './process-stat.ts'

/** Maximum number of threads per process whose children are listed. */
const THREADS_MAX = 256
const DESCENDANTS_MAX = 512

/**
 * Returns the children of all of a process's threads, since cargo and Go rarely fork from the main one. Empty if the
 * process has exited. Synchronous, so that the list is still current when used.
 */
export function childrenOf(pid: number, proc = '/proc'): number[] {
  const tasks = `${proc}/${pid}/task`
  return (readUnlessExited(() => readdirSync(tasks)) ?? [])
    .slice(0, THREADS_MAX)
    .flatMap((thread) =>
      (readUnlessExited(() => readFileSync(`${tasks}/${thread}/children`, 'latin1')) ?? '').split(
        ' ',
      ),
    )
    .filter((word) => word !== '')
    .map(Number)
}

/** Returns up to `countMax` descendants, parents first. Orphans are not found. */
export function descendantsOf(pid: number, countMax = DESCENDANTS_MAX, proc = '/proc'): number[] {
  const found = [pid]
  // The array grows during iteration.
  for (const one of found) {
    if (found.length > countMax) break
    found.push(...childrenOf(one, proc))
  }
  return found.slice(1, countMax + 1)
}

/** Returns the stats of a process and up to `countMax` descendants, skipping those that have exited. */
export function statsOfTree(pid: number, countMax: number, proc = '/proc'): ProcessStat[] {
  return [pid, ...descendantsOf(pid, countMax, proc)].flatMap((one) => statOf(one, proc) ?? [])
}
