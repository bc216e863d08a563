/**
 * Kills the build processes that were left running when their executor was killed.
 *
 * A process belongs to a build if it is in the build's cgroup; if it descends from the build's first process, or is in
 * its session or process group, and the record of that process still matches (pid, start time and boot); or, for
 * unsandboxed builds, if an environment variable says so. Other processes are spared: a pid may have been reused.
 */
import { sleep, type Clock } from '../../base/clock.ts'
import { readBuildRecords, removeBuildRecord, type BuildRecord } from './build-records.ts'
import { BuildCgroup } from '../cgroups/build-group.ts'
import { kernelControlFiles } from '../cgroups/control-files.ts'
import { allProcesses, bootId, liveStatOf } from '../../proc/process-stat.ts'
import { killLeftoverProcesses } from './leftovers.ts'
import { killProcess } from '../../proc/signal-processes.ts'

/** Maximum number of tries, 10 ms apart, to kill a build's processes. */
const ROUNDS_MAX = 200

/** Kills leftover processes of all attempts, before the executor starts. Returns the number of survivors. */
export async function killAllOrphans(clock: Clock, dataDirectory: string): Promise<number> {
  let left = 0
  for (const record of readBuildRecords(dataDirectory))
    left += await endRecorded(clock, dataDirectory, record)
  return left + (await killLeftoverProcesses(clock, dataDirectory, 'below'))
}

async function endRecorded(
  clock: Clock,
  dataDirectory: string,
  record: BuildRecord,
): Promise<number> {
  let left = 0
  if (record.boot === bootId()) {
    const cgroup = new BuildCgroup(kernelControlFiles, record.groups)
    left = (await cgroup.kill(clock)) + (await killTree(clock, record))
    await cgroup.remove(clock)
  }
  if (left === 0) removeBuildRecord(dataDirectory, record.attempt)
  return left
}

/** Kills the session, process group and descendants of the build's first process, if that process still exists. */
async function killTree(clock: Clock, record: BuildRecord): Promise<number> {
  const first = liveStatOf(record.pid)
  if (first === undefined || first.startTicks !== record.startTicks) return 0
  // Kill the first process last, because its PID is needed to find the others.
  for (let round = 0; ; round += 1) {
    const found = belonging(record.pid).filter((pid) => pid !== record.pid)
    if (found.length === 0 || round === ROUNDS_MAX) {
      killProcess(record.pid)
      return found.length
    }
    found.forEach(killProcess)
    await sleep(clock, 10)
  }
}

/** Returns the PIDs in the session, process group or process tree of `first`. */
function belonging(first: number): number[] {
  const all = allProcesses().filter(({ pid, state }) => pid !== process.pid && state !== 'Z')
  const found = new Set<number>()
  for (const { pid, session, group } of all)
    if (session === first || group === first) found.add(pid)
  // Repeat, because a child may have a lower PID than its parent.
  for (let before = -1; before !== found.size;) {
    before = found.size
    for (const { pid, parent } of all) if (parent === first || found.has(parent)) found.add(pid)
  }
  return [...found]
}
