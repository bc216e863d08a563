/** The output of operator actions (drain, hold, …): what changed, what still runs, and how to undo it. Pure. */
import type { DrainView, JobView, RequestView, UndrainResponse } from '../../wire/api/api.ts'
import { shellQuote } from '../../base/quote.ts'
import { formatDuration, plural } from '../../base/units.ts'
import { formatPointInTime } from '../../client/options/moment.ts'
import { shortPeerId } from './node-views.ts'
import { formatAge, type ViewOptions } from './query-views.ts'
import { printableLine } from '../../client/text/style.ts'
import { table } from '../../client/text/table.ts'

/** Maximum number of running jobs listed per node. */
const RUNNING_SHOWN_MAX = 3

export function drainLines(drain: DrainView, options: ViewOptions): string[] {
  const selector = printableLine(drain.selector)
  const what = `draining ${selector}${drain.reason === '' ? '' : `: ${printableLine(drain.reason)}`}`
  return [
    drain.nodes.length === 0
      ? `${what}; no direct child of the root matches now`
      : `${what}; ${plural(drain.nodes.length, 'node')} ${drain.nodes.length === 1 ? 'matches' : 'match'} now`,
    ...(drain.nodes.length === 0 ? [] : drainedNodeLines(drain, options)),
    'Nodes that match further down the tree, or come later, take no jobs either.',
    drain.deadline === null
      ? 'Running jobs may finish; --deadline TIME sets a limit.'
      : `Jobs still running ${atTime(drain.deadline, options)} are preempted and restarted elsewhere.`,
    `End it: mesh undrain ${shellQuoteIfNeeded(selector)}`,
  ]
}

function drainedNodeLines(drain: DrainView, options: ViewOptions): string[] {
  const names = drain.nodes.map(({ name }) => name)
  return table(
    [
      {
        header: 'NODE',
        cell: ({ name, peerId }) =>
          names.indexOf(name) === names.lastIndexOf(name)
            ? name
            : `${name} (${shortPeerId(peerId)})`,
      },
      { header: 'STATE', cell: ({ state }) => state },
      { header: 'STILL RUNNING', cell: runningText },
    ],
    drain.nodes,
    options,
  )
}

function runningText({ running, runningCount }: DrainView['nodes'][number]): string {
  if (runningCount === 0) return 'nothing'
  if (running.length === 0) return `up to ${plural(runningCount, 'job')}`
  const shown = running
    .slice(0, RUNNING_SHOWN_MAX)
    .map(({ job, name, forMs }) => `${name} (${job}, ${formatDuration(forMs)})`)
  return [
    ...shown,
    ...(runningCount > shown.length ? [`${runningCount - shown.length} more`] : []),
  ].join(', ')
}

export function drainListLines(drains: readonly DrainView[], options: ViewOptions): string[] {
  if (drains.length === 0) return ['nothing is drained']
  return table(
    [
      { header: 'SELECTOR', cell: ({ selector }) => selector },
      { header: 'BY', cell: ({ by }) => by },
      { header: 'AGE', align: 'right', cell: ({ at }) => formatAge(at, options) },
      {
        header: 'DEADLINE',
        cell: ({ deadline }) => (deadline === null ? '' : atTime(deadline, options)),
      },
      { header: 'NODES', align: 'right', cell: ({ nodes }) => String(nodes.length) },
      {
        header: 'RUNNING',
        align: 'right',
        cell: ({ nodes }) => String(nodes.reduce((sum, node) => sum + node.runningCount, 0)),
      },
      { header: 'REASON', cell: ({ reason }) => reason },
    ],
    drains,
    options,
  )
}

export function undrainedLine(selector: string, { drains, nodes }: UndrainResponse): string {
  if (drains.length === 0 && nodes.length === 0)
    return `nothing was drained by ${shellQuoteIfNeeded(selector)}; mesh drain --list shows what is`
  if (nodes.length === 0)
    return `${plural(drains.length, 'drain')} ended: nodes that match ${shellQuoteIfNeeded(selector)} take jobs again`
  return `${nodes.map(printableLine).join(', ')} ${nodes.length === 1 ? 'takes' : 'take'} jobs again`
}

export type OperatorActionName = 'boost' | 'hold' | 'release' | 'retry' | 'cancel'

/** Describes the effect of an operator action. Only `release` needs the earlier state, `before`. */
export function operatorActionLine(
  lever: OperatorActionName,
  view: JobView | RequestView,
  before?: Pick<JobView, 'held'>,
): string {
  const isJob = 'attempts' in view
  const title = isJob ? `${printableLine(view.name)} (${view.id})` : view.id
  const state = `${title} is ${view.state}`
  switch (lever) {
    case 'cancel':
      return view.state === 'cancelled' ? `${title} is cancelled` : state
    case 'boost':
      return view.priority === undefined || hasEnded(view)
        ? `${state}: its order does not matter any more`
        : `${title} has priority ${view.priority} now`
    case 'hold': {
      if (view.held === undefined) return `${state}: there is nothing to hold`
      const { by, reason } = view.held
      const runs = isJob ? view.state === 'running' : view.counts.running > 0
      return `${title} is held by ${printableLine(by)}${reason === '' ? '' : `: ${printableLine(reason)}`}${runs ? ' (running jobs continue)' : ''}; to let it go on: mesh release ${view.id}`
    }
    case 'release':
      if (view.held !== undefined) return `${title} is still held by ${printableLine(view.held.by)}`
      return before?.held === undefined
        ? `${title} was not held (${view.state})`
        : `${title} is released (${view.state})`
    case 'retry':
      if (hasEnded(view)) return `${state}: there is nothing to build again`
      return isJob
        ? `${title} is built again (${view.request})`
        : `${title} goes on: ${view.counts.built + view.counts.cached} done, ${plural(view.counts.running + view.counts.waiting, 'job')} to go`
  }
}

const hasEnded = ({ state }: JobView | RequestView): boolean =>
  state === 'done' || state === 'failed' || state === 'cancelled'

/** Formats a future time, such as "in 30m00s (18:00 CET)". */
function atTime(iso: string, { nowWallMs }: ViewOptions): string {
  const leftMs = Date.parse(iso) - nowWallMs
  return leftMs <= 0
    ? 'now'
    : `in ${formatDuration(leftMs)} (${formatPointInTime(Date.parse(iso), nowWallMs)})`
}

export const shellQuoteIfNeeded = (word: string): string =>
  /^[\w.,=+@:-]+$/.test(word) ? word : shellQuote(word)
