/** Display helpers for builds, the open requests to which make, ninja or Bazel add jobs. */
import { EXIT } from '../base/errors.ts'
import { plural } from '../base/units.ts'
import type { JobView, RequestView } from '../wire/api/api.ts'
import type { BuildReport } from '../wire/jobs/build-report.ts'
import { shortName } from './short-name.ts'

export const isBuild = ({ isOpen }: Pick<RequestView, 'isOpen'>): boolean => isOpen !== undefined

const TITLE_CHARS_MAX = 80

/** Returns the name to show for a request. Bazel's is an invocation id, so its command and targets replace that. */
export function titleOf({ name, build }: Pick<RequestView, 'name' | 'build'>): string {
  const command = build?.details?.command
  if (command === undefined || !/ [\da-f-]{36}$/.test(name)) return name
  const title =
    command
      .match(/(?:'[^']*'|\S)+/g)
      ?.filter((word) => !/^'?-/.test(word))
      .join(' ') || name
  return title.length > TITLE_CHARS_MAX
    ? `${title.slice(0, TITLE_CHARS_MAX).toWellFormed()}…`
    : title
}

/** The count of one kind of job outcome, shown as a segment of a bar or chart. */
export interface OutcomeCount {
  readonly kind: string
  readonly label: string
  readonly count: number
}

/** The outcomes of one kind of work, such as compiles. */
export interface OutcomeGroup {
  readonly noun: string
  readonly total: number
  readonly failed: number
  readonly outcomes: readonly OutcomeCount[]
}

const VERBS = { compile: 'compiled', check: 'checked', test: 'run', action: 'executed' } as const

/** Returns a group for each kind of work in a build. Failures come first, among the groups and in each. */
export function reportedGroupsOf({
  unit = 'compile',
  counts,
  checks,
  tests,
}: Pick<BuildReport, 'unit' | 'counts' | 'checks' | 'tests'>): OutcomeGroup[] {
  const less = (name: keyof typeof counts): number =>
    Math.max(0, counts[name] - (checks?.[name] ?? 0) - (tests?.[name] ?? 0))
  const others = {
    localHit: less('localHit'),
    remoteHit: less('remoteHit'),
    remote: less('remote'),
    local: less('local'),
    failed: less('failed'),
  }
  const groups = [
    groupOf(unit, others),
    ...(checks ? [groupOf('check', checks)] : []),
    ...(tests ? [testGroupOf(tests)] : []),
  ]
  const used = groups.filter(({ total }) => total > 0)
  return used.length === 0
    ? groups.slice(0, 1)
    : used.toSorted((a, b) => Number(b.failed > 0) - Number(a.failed > 0))
}

function groupOf(noun: keyof typeof VERBS, counts: BuildReport['counts']): OutcomeGroup {
  const { localHit, remoteHit, remote, local, failed } = counts
  // Bazel sees a hit on its local node as a remote hit too.
  const ownHits = noun === 'action' ? 0 : localHit
  const outcomes = [
    { kind: 'failed', label: 'failed', count: failed },
    { kind: 'localHit', label: 'local cache hits', count: ownHits },
    { kind: 'remoteHit', label: 'remote cache hits', count: remoteHit + localHit - ownHits },
    { kind: 'remote', label: `${VERBS[noun]} on the mesh`, count: remote },
    { kind: 'local', label: `${VERBS[noun]} locally`, count: local },
  ].filter(({ count }) => count > 0)
  return { noun, total: sumOutcomeCounts(outcomes), failed, outcomes }
}

/** Says where the failed tests ran, and that the other counts leave them out. Older reports lack the place. */
function testGroupOf(counts: NonNullable<BuildReport['tests']>): OutcomeGroup {
  const group = groupOf('test', counts)
  const { failed, failedOnMesh } = counts
  if (failed === 0 || failedOnMesh === undefined) return group
  const outcomes = [
    { kind: 'failed', label: 'failed on the mesh', count: failedOnMesh },
    { kind: 'failed', label: 'failed locally', count: failed - failedOnMesh },
    { kind: 'remote', label: 'more run on the mesh', count: counts.remote },
    { kind: 'local', label: 'more run locally', count: counts.local },
  ]
  return { ...group, outcomes: outcomes.filter(({ count }) => count > 0) }
}

/** Marks the jobs whose tests the harness has judged as failed. For the mesh, they have succeeded. */
export function withTestVerdicts(
  jobs: readonly JobView[],
  report: Pick<BuildReport, 'failedOnWorkers'> | undefined,
): readonly JobView[] {
  const names = new Set(report?.failedOnWorkers?.map(({ job }) => job))
  if (names.size === 0) return jobs
  return jobs.map((job) =>
    names.has(job.name)
      ? {
          ...job,
          state: 'failed',
          attempts: job.attempts.map((one, at, all) =>
            at === all.length - 1 ? { ...one, state: 'failed' } : one,
          ),
        }
      : job,
  )
}

/** Formats outcomes as a list, such as `1 failed, 2 local cache hits`. */
export const outcomesText = (outcomes: readonly OutcomeCount[]): string =>
  outcomes
    .map(({ label, count }) => `${count} ${count === 1 ? label.replace(/hits$/, 'hit') : label}`)
    .join(', ')

/** Formats a count of each group, such as `3 compiles and 1 check`. */
export const totalsText = (groups: readonly OutcomeGroup[], of: 'total' | 'failed'): string =>
  groups
    .filter((group, at) => at === 0 || group[of] > 0)
    .map((group) => plural(group[of], group.noun))
    .join(' and ')

export const localTitleOf = ({ checks, tests }: BuildReport): string =>
  (checks ?? tests) ? 'Run locally' : 'Compiled locally'

/** Returns the job counts to show. A build that goes on has cancelled only jobs that it finished in another way. */
export function shownCountsOf(
  request: Pick<RequestView, 'counts' | 'isOpen' | 'state'>,
): RequestView['counts'] {
  const { counts, state } = request
  if (!isBuild(request) || state === 'cancelled' || state === 'failed') return counts
  return { ...counts, total: counts.total - counts.cancelled, cancelled: 0 }
}

export const jobOutcomeCounts = ({ counts }: Pick<RequestView, 'counts'>): OutcomeCount[] =>
  [
    { kind: 'cached', label: 'cache hits', count: counts.cached },
    { kind: 'built', label: 'built on the mesh', count: counts.built },
    { kind: 'failed', label: 'failed', count: counts.failed },
  ].filter(({ count }) => count > 0)

export const sumOutcomeCounts = (outcomes: readonly OutcomeCount[]): number =>
  outcomes.reduce((sum, { count }) => sum + count, 0)

/** Formats a percentage, never rounding to 0% or 100%. */
export function percentOf(count: number, total: number): string {
  const percent = count === 0 ? 0 : Math.round((100 * count) / total)
  if (percent === 0 && count > 0) return '<1%'
  return percent === 100 && count < total ? '>99%' : `${percent}%`
}

/** Returns the number of failed jobs. `failures` may have only the first few. */
export const failedCountOf = (request: RequestView): number =>
  Math.max(request.counts.failed, isBuild(request) ? 0 : request.failures.length)

/** What went wrong in a request, for its row in a list. Empty if nothing did. */
export function failureNote(request: RequestView): string {
  const [first] = request.failures
  if (first === undefined) {
    if (!isBuild(request) || request.state !== 'failed') return ''
    if (request.build?.verdict !== undefined) return request.build.verdict.text
    return request.exit === EXIT.buildFailed
      ? "the build failed on the client's machine"
      : (request.notices.at(-1) ?? '')
  }
  const name = shortName(first.name)
  const more = failedCountOf(request) - 1
  if (isBuild(request) && request.state === 'done')
    return `${name}${more > 0 ? ` and ${more} more` : ''} failed on the mesh, but the build succeeded`
  return `${name}: ${first.message || first.code}${more > 0 ? `; ${more} more` : ''}`
}

/** Returns the counts of the jobs that are not downloads. */
export function countsWithoutDownloads({ counts, downloads }: RequestView): RequestView['counts'] {
  if (downloads === undefined) return counts
  const less = (key: keyof typeof counts): number => counts[key] - downloads[key]
  return {
    total: less('total'),
    built: less('built'),
    cached: less('cached'),
    failed: less('failed'),
    cancelled: less('cancelled'),
    running: less('running'),
    waiting: less('waiting'),
  }
}

/** Formats the counter of downloads, such as `1009/1045, 20 failed`. */
export const downloadsText = ({ built, cached, failed, total }: RequestView['counts']): string =>
  `${built + cached}/${total}${failed > 0 ? `, ${failed} failed` : ''}`
