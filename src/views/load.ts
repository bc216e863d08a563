/** Describes the load of a running build, and what limited a request. */
import { formatDuration, formatSize, plural } from '../base/units.ts'
import type { RequestUtilization } from '../wire/api/utilization.ts'
import type { BuildLoad, CompilerWait } from '../wire/work/build-load.ts'
import { shortName } from './short-name.ts'

const WAITS: Readonly<Record<CompilerWait, string>> = {
  cpus: 'the other CPUs of the worker are in use',
  policy: 'the worker offers builds only part of its CPUs now',
  memory: 'the worker has no memory for more',
  'memory-limit': 'more would exceed the memory limit of the job',
}

/** For example `uses 3.9 CPUs and 1.2 GiB with a job count of 16; 4 compilers run, and 12 are paused because …`. */
export function loadText({
  cpus,
  memoryBytes,
  jobs,
  usualJobs,
  keepsUsual,
  running,
  paused,
  waitsFor,
}: BuildLoad): string {
  const origin =
    usualJobs !== undefined
      ? ` (raised from ${usualJobs} for other workers)`
      : keepsUsual === true
        ? ' (not raised, since the package has failed with a higher one)'
        : ''
  const count = jobs === undefined ? '' : ` with a job count of ${jobs}${origin}`
  const uses = `uses ${cpus.toFixed(1)} CPUs and ${formatSize(memoryBytes)}${count}`
  if (running === 0) return uses
  const runs = `${uses}; ${plural(running, 'compiler')} ${running === 1 ? 'runs' : 'run'}`
  if (paused === 0) return runs
  const why = waitsFor === undefined ? '' : ` because ${WAITS[waitsFor]}`
  return `${runs}, and ${paused} ${paused === 1 ? 'is' : 'are'} paused${why}`
}

export const busyText = ({ busy, cpus }: RequestUtilization): string =>
  `${Math.round(100 * busy)} % of ${plural(cpus, 'CPU')} busy`

/** Completes the sentence "The request was limited by …". */
export function limitText({ limit, chain, busy }: RequestUtilization): string {
  const spent = formatDuration(chain.spentMs[limit])
  const longest = `${shortName(chain.longest)} (${formatDuration(chain.longestMs)})`
  switch (limit) {
    case 'dependencies':
      return chain.jobs === 1
        ? `one job, ${longest}`
        : `a chain of ${chain.jobs} dependent jobs; the longest is ${longest}`
    case 'cpus':
      return busy < 0.5
        ? 'the CPUs that its jobs got; the others were idle, or reserved and unused'
        : "the workers' CPUs"
    case 'memory':
      return `a lack of memory, which cost ${spent}`
    case 'workers':
      return `waiting ${spent} for matching workers`
    case 'transfers':
      return `transfers of inputs and outputs, which took ${spent}`
  }
}
