/** Finds and kills the processes of a build that no process group or pid namespace contains. */
import { readFileSync, readlinkSync } from 'node:fs'
import { basename } from 'node:path'
import { sleep, type Clock } from '../../base/clock.ts'
import { allPids, readProcess } from '../../proc/process-stat.ts'
import { killProcess } from '../../proc/signal-processes.ts'

/** Rounds of killing, 10 ms apart: processes that start others faster than that are reported as left. */
const ROUNDS_MAX = 200
/** In the environment of each plain build: the directory of its attempt. */
export const DIRECTORY_VARIABLE = 'MESH_DIRECTORY'

/**
 * Kills every process of the attempt in `directory`, or of all attempts below it: plain ones are known by
 * a variable in their environment, sealed ones by what is mounted in their root. Returns how many are left.
 */
export async function killLeftovers(
  clock: Clock,
  directory: string,
  scope: 'attempt' | 'below',
): Promise<number> {
  const mark =
    scope === 'attempt'
      ? `\0${DIRECTORY_VARIABLE}=${directory}\0`
      : `\0${DIRECTORY_VARIABLE}=${directory}/`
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
    .filter((pid) => [isMarked, hasMount].some((isOurs) => readProcess(() => isOurs(pid))))
}
