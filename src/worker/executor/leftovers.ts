/** Finds and kills the processes of a build that no process group or pid namespace contains. */
import { readFileSync, readlinkSync } from 'node:fs'
import { basename } from 'node:path'
import { sleep, type Clock } from '../../base/clock.ts'
import { allPids, readUnlessExited } from '../../proc/process-stat.ts'
import { killProcess } from '../../proc/signal-processes.ts'

/** Maximum rounds of killing, 10 ms apart. Processes that fork faster are reported as survivors. */
const ROUNDS_MAX = 200
/** Environment variable that holds the attempt directory in every unsandboxed build. */
export const ATTEMPT_DIRECTORY_ENV = 'MESH_DIRECTORY'

/**
 * Kills the processes of the attempt in `directory`, or of all attempts under it, and returns the number of survivors.
 * Unsandboxed processes are recognized by an environment variable, sandboxed ones by their mounts.
 */
export async function killLeftoverProcesses(
  clock: Clock,
  directory: string,
  scope: 'attempt' | 'below',
): Promise<number> {
  const mark =
    scope === 'attempt'
      ? `\0${ATTEMPT_DIRECTORY_ENV}=${directory}\0`
      : `\0${ATTEMPT_DIRECTORY_ENV}=${directory}/`
  const mounted = scope === 'attempt' ? `/${basename(directory)}/work /build/work ` : undefined
  for (let round = 0; ; round++) {
    const pids = matching(mark, mounted)
    if (pids.length === 0 || round === ROUNDS_MAX) return pids.length
    pids.forEach(killProcess)
    await sleep(clock, 10)
  }
}

function matching(mark: string, mounted: string | undefined): number[] {
  const own = readlinkSync('/proc/self/ns/mnt')
  const bytes = Buffer.from(mark).toString('latin1')
  const isMarked = (pid: number): boolean =>
    `\0${readFileSync(`/proc/${pid}/environ`, 'latin1')}`.includes(bytes)
  const hasMount = (pid: number): boolean =>
    mounted !== undefined &&
    readlinkSync(`/proc/${pid}/ns/mnt`) !== own &&
    readFileSync(`/proc/${pid}/mountinfo`, 'utf8').includes(mounted)
  return allPids()
    .filter((pid) => pid !== process.pid)
    .filter((pid) => [isMarked, hasMount].some((isOurs) => readUnlessExited(() => isOurs(pid))))
}
