/** What `mesh slots` prints. Pure. */
import { formatDuration, plural } from '../../base/units.ts'
import type { JobView } from '../../wire/api/api.ts'
import type {
  JobCpuOverrideView,
  NodeCpuOverrideView,
  CpuOverridesView,
} from '../../wire/machines/cpu-overrides.ts'
import { shellQuoteIfNeeded } from './operator-views.ts'
import { formatPointInTime } from '../../client/options/moment.ts'
import { formatAge, type ViewOptions } from './query-views.ts'
import { printableLine } from '../../client/text/style.ts'
import { table } from '../../client/text/table.ts'

export function cpuOverrideLines(
  { nodes, jobs }: CpuOverridesView,
  options: ViewOptions,
): string[] {
  const blocks = [
    ...(nodes.length === 0 ? [] : [nodeTable(nodes, options)]),
    ...(jobs.length === 0 ? [] : [jobTable(jobs, options)]),
  ]
  if (blocks.length === 0)
    return ['no CPUs are set by hand: nodes give all they have, jobs get what they ask for']
  return blocks.flatMap((block, at) => (at === 0 ? block : ['', ...block]))
}

const nodeTable = (nodes: readonly NodeCpuOverrideView[], options: ViewOptions): string[] =>
  table(
    [
      { header: 'NODES', cell: ({ selector }) => selector },
      { header: 'SLOTS', align: 'right', cell: ({ cpus }) => String(cpus) },
      { header: 'BY', cell: ({ by }) => by },
      { header: 'AGE', align: 'right', cell: ({ at }) => formatAge(at, options) },
      { header: 'UNTIL', cell: ({ until }) => (until === null ? '' : untilText(until, options)) },
      { header: 'NOW', spare: 1, cell: ({ nodes: held }) => held.map(nowText).join(', ') },
      { header: 'REASON', cell: ({ reason }) => reason },
    ],
    nodes,
    options,
  )

const jobTable = (jobs: readonly JobCpuOverrideView[], options: ViewOptions): string[] =>
  table(
    [
      { header: 'JOB', cell: ({ job }) => job },
      { header: 'SLOTS', align: 'right', cell: ({ cpus }) => String(cpus) },
      { header: 'HAS', align: 'right', cell: ({ has }) => (has === null ? '' : String(has)) },
      { header: 'STATE', cell: ({ state }) => state },
      { header: 'BY', cell: ({ by }) => by },
      { header: 'AGE', align: 'right', cell: ({ at }) => formatAge(at, options) },
      { header: 'NAME', cell: ({ name }) => name },
    ],
    jobs,
    options,
  )

/** Formats the result of setting or clearing the CPU count for a node selector. */
export function nodeCpuOverrideLines(
  selector: string,
  { nodes: [order] }: CpuOverridesView,
  options: ViewOptions,
): string[] {
  const name = shellQuoteIfNeeded(printableLine(selector))
  if (order === undefined) return [`${name}: its nodes offer their default number of CPUs again`]
  const until = order.until === null ? '' : ` ${untilText(order.until, options)}`
  const { nodes } = order
  const fate =
    order.cpus === 0
      ? 'that is paused until the node has CPUs again'
      : 'that continues, and no new job starts until it is less'
  return [
    `${name}: ${plural(order.cpus, 'CPU')} for builds${until}`,
    ...nodes
      .filter(({ busy }) => busy > order.cpus)
      .map((node) => `  ${printableLine(node.name)} runs ${node.busy} now: ${fate}`),
    ...(nodes.length === 0
      ? ['No known node matches; the setting applies to nodes that join later.']
      : []),
    `End it: mesh slots ${name} auto`,
  ]
}

export function jobCpuOverrideLine(job: JobView): string {
  const title = `${printableLine(job.name)} (${job.id})`
  const has = job.attempts.at(-1)?.cpus
  const now =
    job.state === 'running' && has !== undefined ? `; it has ${has} now` : `; it is ${job.state}`
  return job.slots === undefined
    ? `${title} gets the CPUs that it requests again${now}`
    : `${title} is to have ${plural(job.slots.cpus, 'CPU')}${now}`
}

const nowText = ({ name, busy, cpus }: NodeCpuOverrideView['nodes'][number]): string =>
  `${name} ${busy}/${cpus}`

function untilText(until: string, { nowWallMs }: ViewOptions): string {
  const leftMs = Date.parse(until) - nowWallMs
  return leftMs <= 0
    ? 'until now'
    : `for ${formatDuration(leftMs)} (${formatPointInTime(Date.parse(until), nowWallMs)})`
}
