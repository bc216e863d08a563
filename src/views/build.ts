/** Display helpers for builds, the open requests to which make, ninja or Bazel add jobs. */
import { EXIT } from '../base/errors.ts'
import type { RequestView } from '../wire/api/api.ts'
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

export const jobNounOf = ({ unit = 'compile' }: BuildReport): string => unit

export function reportedOutcomeCounts({ unit, counts }: BuildReport): OutcomeCount[] {
  const { localHit, remoteHit, remote, local, failed } = counts
  const outcomes =
    unit === 'action'
      ? [
          // Bazel sees a hit on its local node as a remote hit too.
          { kind: 'remoteHit', label: 'remote cache hits', count: localHit + remoteHit },
          { kind: 'remote', label: 'executed on the mesh', count: remote },
          { kind: 'local', label: 'executed locally', count: local },
        ]
      : [
          { kind: 'localHit', label: 'local cache hits', count: localHit },
          { kind: 'remoteHit', label: 'remote cache hits', count: remoteHit },
          { kind: 'remote', label: 'compiled on the mesh', count: remote },
          { kind: 'local', label: 'compiled locally', count: local },
        ]
  return [...outcomes, { kind: 'failed', label: 'failed', count: failed }].filter(
    ({ count }) => count > 0,
  )
}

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
    ...{ total: less('total'), built: less('built'), cached: less('cached') },
    ...{ failed: less('failed'), cancelled: less('cancelled') },
    ...{ running: less('running'), waiting: less('waiting') },
  }
}

/** Formats the counter of downloads, such as `1009/1045, 20 failed`. */
export const downloadsText = ({ built, cached, failed, total }: RequestView['counts']): string =>
  `${built + cached}/${total}${failed > 0 ? `, ${failed} failed` : ''}`
