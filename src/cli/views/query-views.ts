/** Formats the output of `mesh jobs`, `mesh requests` and `mesh status`. */
import { fallbackNote } from '../../views/fallbacks.ts'
import { decisiveAttempt } from '../../wire/api/decisive-attempt.ts'
import { failureNote, titleOf } from '../../views/build.ts'
import { expectedEndText } from '../../views/expected-end.ts'
import { heldText, jobNote } from '../../views/job-note.ts'
import { shortName } from '../../views/short-name.ts'
import {
  PRIORITY_DEFAULT,
  type AttemptView,
  type JobView,
  type RequestView,
  type Status,
} from '../../wire/api/api.ts'
import type { CpuCountOverride } from '../../wire/machines/cpu-overrides.ts'
import type { Context } from '../../client/invocation/context.ts'
import { paint, printableLine, type Style } from '../../client/text/style.ts'
import { table, type Column, type TableOptions } from '../../client/text/table.ts'
import type { ReplicationStatus } from '../../wire/blobs/copies.ts'
import { formatBucketStatus } from './bucket-text.ts'
import { withoutAddress } from '../../base/connect-error-text.ts'
import { formatDuration, formatSize, plural } from '../../base/units.ts'

export interface ViewOptions extends TableOptions {
  readonly nowWallMs: number
}

export const formatAge = (iso: string, { nowWallMs }: ViewOptions): string =>
  formatDuration(nowWallMs - Date.parse(iso))

export const viewOptions = ({ stdout, clock }: Context): ViewOptions => ({
  style: stdout.style,
  width: stdout.columns(),
  nowWallMs: clock.wallMs(),
})

/** Returns a job's short name on a terminal, and its full name otherwise. */
export const jobDisplayName = ({ width }: TableOptions, name: string): string =>
  width === undefined ? name : shortName(name)

const last = (job: JobView): AttemptView | undefined => decisiveAttempt(job.attempts)

export function jobLines(jobs: readonly JobView[], options: ViewOptions): string[] {
  return table(
    [
      { header: 'JOB', cell: ({ id }) => id },
      { header: 'REQUEST', spare: 1, cell: ({ request }) => request },
      { header: 'STATE', cell: jobStateWord },
      { header: 'NODE', cell: (job) => (job.cached ? '' : (last(job)?.node ?? '')) },
      { header: 'TIME', align: 'right', cell: (job) => formatAttemptDuration(last(job), options) },
      { header: 'NAME', cell: ({ name }) => jobDisplayName(options, name) },
      { header: 'NOTE', cell: jobNote },
    ],
    jobs,
    options,
  )
}

export const jobStateWord = (job: JobView): string =>
  job.cached ? 'cached' : job.held !== undefined && job.state === 'waiting' ? 'held' : job.state

const cpuOverrideText = ({ cpus, by, at }: CpuCountOverride, options: ViewOptions): string =>
  `${plural(cpus, 'CPU')}, set by ${by} ${formatAge(at, options)} ago`

/** Formats an attempt's duration, up to now if it is still running. */
export function formatAttemptDuration(
  attempt: AttemptView | undefined,
  { nowWallMs }: ViewOptions,
): string {
  if (attempt === undefined) return ''
  const end = attempt.endedAt === null ? nowWallMs : Date.parse(attempt.endedAt)
  return formatDuration(end - Date.parse(attempt.startedAt))
}

export function jobDetailLines(job: JobView, options: ViewOptions): string[] {
  const note = jobNote(job)
  const facts: [string, string][] = [
    ['state', `${jobStateWord(job)}${note === '' ? '' : `: ${note}`}`],
    ['request', job.request],
    ['key', job.key ?? 'unknown until its inputs are built'],
  ]
  if (job.priority !== undefined) facts.push(['priority', String(job.priority)])
  const cpus = last(job)?.cpus
  if (job.slots !== undefined) facts.push(['slots', cpuOverrideText(job.slots, options)])
  if (cpus !== undefined && job.state === 'running') facts.push(['has', plural(cpus, 'CPU')])
  if (job.verify !== undefined) {
    const { wanted, builders, isEqual } = job.verify
    const who = builders.length === 0 ? '' : `: ${builders.join(', ')}`
    const how = isEqual ? '' : `, and they differ: mesh jobs diff ${job.id}`
    facts.push(['verify', `${builders.length} of ${wanted} built it${who}${how}`])
  }
  if (job.rewinds > 0) facts.push(['rewinds', `${job.rewinds} (a lost output was built again)`])
  return [
    `${printableLine(job.name)} (${job.id})`,
    ...facts.map(([name, text]) => `  ${name.padEnd(10)}${printableLine(text)}`),
    ...(job.attempts.length === 0
      ? []
      : [
          '',
          ...table(
            [
              { header: 'ATTEMPT', align: 'right', cell: ({ n }) => String(n) },
              { header: 'STATE', cell: ({ state }) => state },
              { header: 'NODE', cell: ({ node }) => node },
              {
                header: 'TIME',
                align: 'right',
                cell: (one) => formatAttemptDuration(one, options),
              },
              {
                header: 'EXIT',
                align: 'right',
                cell: ({ exitCode }) => (exitCode === null ? '' : String(exitCode)),
              },
              { header: 'ENVIRONMENT', spare: 1, cell: ({ environment }) => environment },
              { header: 'NOTE', cell: ({ error }) => error ?? '' },
            ],
            job.attempts,
            options,
          ),
        ]),
  ]
}

const countCell = (name: keyof RequestView['counts']): Omit<Column<RequestView>, 'header'> => ({
  align: 'right',
  cell: ({ counts }) => String(counts[name]),
})

export function requestLines(requests: readonly RequestView[], options: ViewOptions): string[] {
  return table(
    [
      { header: 'REQUEST', cell: ({ id }) => id },
      { header: 'BY', spare: 1, cell: ({ user }) => user },
      { header: 'AGE', align: 'right', cell: ({ submittedAt }) => formatAge(submittedAt, options) },
      { header: 'STATE', cell: requestStateWord },
      {
        header: 'PRIO',
        align: 'right',
        spare: 3,
        cell: ({ priority }) =>
          priority === undefined || priority === PRIORITY_DEFAULT ? '' : String(priority),
      },
      { header: 'BUILT', ...countCell('built') },
      { header: 'CACHED', spare: 2, ...countCell('cached') },
      { header: 'RUN', ...countCell('running') },
      { header: 'WAIT', ...countCell('waiting') },
      { header: 'FAIL', ...countCell('failed') },
      { header: 'NAME', cell: titleOf },
      { header: 'NOTE', cell: requestNote },
    ],
    requests,
    options,
  )
}

export const requestStateWord = ({ state, held }: RequestView): string =>
  held !== undefined && isActive(state) ? 'held' : state

const isActive = (state: RequestView['state']): boolean =>
  state === 'waiting' || state === 'running'

/** Summarizes why a request failed or is waiting. */
function requestNote(request: RequestView): string {
  const { id, state, held, why, isOpen, replicas } = request
  if (held !== undefined && isActive(state)) return heldText(held)
  const notes = [fallbackNote(request.fallbacks), failureNote(request)].filter(Boolean)
  if (request.expectedEndAt !== undefined) notes.unshift(expectedEndText(request))
  if (notes.length > 0) return (state === 'failed' ? notes.toReversed() : notes).join('; ')
  if (isActive(state) && why !== undefined) return `waiting: ${why.text} (mesh why ${id})`
  // The number counts the client's download and evicted blobs, so only a lack says something about the present.
  if (state === 'done' && replicas !== null && replicas < 2)
    return `too few copies (mesh why ${id})`
  return isOpen === true ? 'open for more jobs' : ''
}

/** Formats `mesh status`: this node, the mesh, the queue, the store, and any problems. */
export function statusLines(status: Status, style: Style): string[] {
  const { root } = status
  const nodes = Object.entries({
    ...status.nodes,
    'below a relay': status.nodesBelowRelays ?? 0,
  }).filter(([, count]) => count > 0)
  const total = nodes.reduce((sum, [, count]) => sum + count, 0)
  const isLinked = status.parents.some(({ connected }) => connected)
  // A node that has lost its parents reports itself as the root of its subtree.
  const isAlone = root.peerId === status.peerId
  const rootText = status.roles.includes('root')
    ? 'this node is the root'
    : isAlone
      ? 'root not connected: this node coordinates the nodes below it'
      : `root ${root.name ?? 'unknown'} (${root.connected ? 'connected' : isLinked ? 'no answer' : 'not connected'})`
  const kept = status.requests.local
  const lines = [
    `mesh  node ${paint(style, 'strong', printableLine(status.name))} (${status.peerId})  ${rootText}`,
    `  roles    ${status.roles.join(', ')}${status.draining ? '; draining: takes nothing new' : ''}  version ${printableLine(status.version)}`,
    ...(total === 0
      ? [
          `  nodes    not known until the root answers${kept > 0 ? `; ${plural(kept, 'request')} kept here until then` : ''}`,
        ]
      : [
          `  nodes    ${total}: ${nodes.map(([state, count]) => `${count} ${state}`).join(', ')}  cpus ${status.cpus.busy} of ${status.cpus.total} busy`,
          `  queue    ${status.jobs.waiting} waiting, ${status.jobs.running} running  ${plural(status.requests.active, 'active request')}${kept > 0 ? `, ${kept} kept here until the root answers` : ''}`,
        ]),
    `  store    ${plural(status.store.blobs, 'blob')}, ${formatSize(status.store.bytes)}; ${formatSize(status.store.freeBytes)} free on the disk`,
    ...(status.copies === undefined ? [] : [`  copies   ${copiesText(status.copies)}`]),
    ...(status.bucket === undefined ? [] : [`  bucket   ${formatBucketStatus(status.bucket)}`]),
  ]
  for (const { address, connected, error, hints } of status.parents) {
    const reason = error === null ? '' : `: ${printableLine(withoutAddress(error, address))}`
    // A node with a parent tries no other address, so an error may be old.
    const unused = isLinked
      ? `in reserve${reason && `; when last tried${reason}`}`
      : `not connected${reason}`
    lines.push(
      `  parent   ${printableLine(address)}  ${connected ? 'connected' : unused}`,
      ...hints.map((hint) => `           ${printableLine(hint)}`),
    )
  }
  for (const problem of [...status.problems, ...(status.notices ?? [])])
    lines.push(`${paint(style, 'warn', '!')} ${printableLine(problem)}`)
  return lines
}

function copiesText({ waiting, unavailable, problems }: ReplicationStatus): string {
  return [
    waiting === 0 ? 'none waiting' : `${waiting} waiting`,
    ...(unavailable === 0 ? [] : [`${unavailable} without a connected source`]),
    ...problems.slice(0, 1).map((problem) => printableLine(problem)),
  ].join('; ')
}
