/** The dashboard cards of a build: cache hits, reasons for misses, and slowest files, mostly from the client's report. */
import { useMemo, useState } from 'preact/hooks'
import { formatDuration, plural } from '../../base/units.ts'
import {
  localTitleOf,
  outcomesText,
  reportedGroupsOf,
  jobOutcomeCounts,
  percentOf,
  sumOutcomeCounts,
  type OutcomeCount,
  shownCountsOf,
} from '../../views/build.ts'
import { assessBuild, limitBars, timeBars, type TimeBar } from '../../views/build-assessment.ts'
import { shortName } from '../../views/short-name.ts'
import type { JobView, RequestView } from '../../wire/api/api.ts'
import type { BuildReport, BuildTiming, ReasonCounts } from '../../wire/jobs/build-report.ts'
import { Card, EmptyState, Link, WrappableName } from './basics.tsx'

const REASONS_SHOWN = 6
const FILES_SHOWN = 6
const SLOWEST_SHOWN = 10

interface BuildProps {
  readonly request: RequestView
  readonly report?: BuildReport | undefined
}

/** Shows a build's counts. Finished work comes from the report, since the mesh does not see local hits and compiles. */
export function BuildReportCounts({
  request,
  report,
}: BuildProps & { readonly report: BuildReport }) {
  const counts = shownCountsOf(request)
  const groups = reportedGroupsOf(report)
  const unfinished = (['cancelled', 'running', 'waiting'] as const)
    .map((kind) => ({ kind, label: kind, count: counts[kind] }))
    .filter(({ count }) => count > 0)
  // The mesh does not know which of its unfinished jobs are checks.
  const rows =
    groups.length === 1
      ? groups.map(({ noun, outcomes }) => ({ noun, outcomes: [...outcomes, ...unfinished] }))
      : [...groups, { noun: 'other job', outcomes: unfinished }]
  return (
    <>
      {rows
        .filter(({ outcomes }) => outcomes.length > 0)
        .map(({ noun, outcomes }) => (
          <div class="counts" key={noun}>
            <span class="progress" aria-hidden="true">
              {outcomes.map(({ kind, label, count }) => (
                <i key={label} class={`part-${kind}`} style={{ flexGrow: count }} />
              ))}
            </span>
            <span>
              {plural(sumOutcomeCounts(outcomes), noun)}
              {request.isOpen === true && ' so far'}: {outcomesText(outcomes)}
            </span>
          </div>
        ))}
    </>
  )
}

export function BuildCards({
  request,
  report,
  jobs,
}: BuildProps & { readonly jobs: readonly JobView[] }) {
  const reported = report?.slowest.length === 0 ? undefined : report?.slowest
  const slowest = useMemo(() => reported ?? slowestOf(jobs), [reported ?? jobs])
  const things =
    report === undefined
      ? 'jobs'
      : report.unit === 'action'
        ? 'actions'
        : report.tests
          ? 'files and tests'
          : 'files'
  const local = report?.local ?? []
  return (
    <>
      {report?.timing && <TimingCards timing={report.timing} report={report} />}
      <div class="columns">
        <div>
          <HitsAndMisses request={request} report={report} />
          <ReasonsCard title="Reasons for cache misses" reasons={report?.misses ?? []} />
          <ReasonsCard title="Tied to the checkout's path by" reasons={report?.tied ?? []} />
        </div>
        {slowest.length + local.length > 0 && (
          <div>
            <Slowest title={`Slowest ${things}`} rows={slowest} />
            {report && <ReasonsCard title={localTitleOf(report)} reasons={local} />}
          </div>
        )}
      </div>
    </>
  )
}

function TimingCards({
  timing,
  report,
}: {
  readonly timing: BuildTiming
  readonly report: BuildReport
}) {
  const { summary, limit, advice } = assessBuild(timing, report)
  const card = (title: string, sentence: string, bars: readonly TimeBar[]) => {
    const wholeMs = Math.max(timing.elapsedMs, ...bars.map(({ ms }) => ms))
    return (
      <div>
        <Card title={title}>
          <p>{sentence}</p>
          <ul class="path outcomes">
            {bars.map(({ label, ms, text }) => (
              <li key={label}>
                <span>{label}</span>
                <span class="length">
                  <i style={{ width: `${(100 * ms) / wholeMs}%` }} />
                </span>
                <span class="number">{text}</span>
              </li>
            ))}
          </ul>
        </Card>
      </div>
    )
  }
  return (
    <div class="columns">
      {card('Build time', summary, timeBars(timing, report))}
      {advice !== null &&
        card('What limited the build', advice, limit === null ? [] : limitBars(timing))}
    </div>
  )
}

function HitsAndMisses({ request, report }: BuildProps) {
  const groups = report
    ? reportedGroupsOf(report)
    : [{ noun: 'job', outcomes: jobOutcomeCounts(request) }]
  if (sumOutcomeCounts(groups.flatMap(({ outcomes }) => outcomes)) + request.counts.total === 0)
    return null
  return (
    <>
      {groups.map(({ noun, outcomes }) => (
        <OutcomesCard
          key={noun}
          title={
            noun === 'test'
              ? 'Tests'
              : `Cache hits and misses${groups.length > 1 ? ` of ${noun}s` : ''}`
          }
          hasCache={noun !== 'test'}
          outcomes={outcomes}
        />
      ))}
    </>
  )
}

function OutcomesCard({
  title,
  hasCache,
  outcomes,
}: {
  readonly title: string
  readonly hasCache: boolean
  readonly outcomes: readonly OutcomeCount[]
}) {
  const total = sumOutcomeCounts(outcomes)
  const hits = sumOutcomeCounts(outcomes.filter(({ kind }) => /Hit$|^cached$/.test(kind)))
  return (
    <Card
      title={title}
      aside={hasCache && total > 0 && <span class="dim">hit rate {percentOf(hits, total)}</span>}
    >
      {total === 0 ? (
        <EmptyState>No job has finished.</EmptyState>
      ) : (
        <ul class="path outcomes">
          {outcomes.map(({ kind, label, count }) => (
            <li key={kind}>
              <span>{label}</span>
              <span class="length">
                <i class={`part-${kind}`} style={{ width: `${(100 * count) / total}%` }} />
              </span>
              <span class="number">{count}</span>
              <span class="number dim">{percentOf(count, total)}</span>
            </li>
          ))}
        </ul>
      )}
    </Card>
  )
}

function ReasonsCard({
  title,
  reasons,
}: {
  readonly title: string
  readonly reasons: ReasonCounts
}) {
  const [isWhole, setWhole] = useState(false)
  if (reasons.length === 0) return null
  return (
    <Card
      title={title}
      aside={
        reasons.length > REASONS_SHOWN && (
          <button type="button" aria-expanded={isWhole} onClick={() => setWhole(!isWhole)}>
            {isWhole ? 'Fewer reasons' : `All ${reasons.length} reasons`}
          </button>
        )
      }
    >
      <ul class="reasons">
        {(isWhole ? reasons : reasons.slice(0, REASONS_SHOWN)).map(({ reason, count, files }) => (
          <li key={reason}>
            <b>{count}</b>
            <div>
              {reason}
              <ReportedFileList files={files} count={count} />
            </div>
          </li>
        ))}
      </ul>
    </Card>
  )
}

/** Lists the files named in a build report, which may be only the first few of `count`. */
export function ReportedFileList({
  files,
  count,
}: {
  readonly files: readonly string[]
  readonly count: number
}) {
  const listed = (some: readonly string[]): string =>
    `${some.join(', ')}${count > some.length ? ` and ${count - some.length} more` : ''}`
  if (files.length === 0) return null
  if (files.length <= FILES_SHOWN) return <small class="note">{listed(files)}</small>
  return (
    <details class="files">
      <summary>{listed(files.slice(0, FILES_SHOWN))}</summary>
      <small class="note">{listed(files)}</small>
    </details>
  )
}

type Slow = BuildReport['slowest'][number] & { readonly job?: string }

function slowestOf(jobs: readonly JobView[]): Slow[] {
  return jobs
    .flatMap(({ id, name, attempts }) => {
      const run = attempts.findLast(({ state }) => state === 'done')
      const ms = run?.phases.build
      return run === undefined || ms === undefined
        ? []
        : [{ file: name, ms, node: run.node, job: id }]
    })
    .toSorted((a, b) => b.ms - a.ms)
    .slice(0, SLOWEST_SHOWN)
}

function Slowest({ title, rows }: { readonly title: string; readonly rows: readonly Slow[] }) {
  if (rows.length === 0) return null
  const longestMs = Math.max(1, ...rows.map(({ ms }) => ms))
  return (
    <Card title={title}>
      <ol class="path slowest">
        {rows.slice(0, SLOWEST_SHOWN).map(({ file, ms, node, job }, at) => (
          <li key={at}>
            <span title={file}>
              {job === undefined ? (
                <WrappableName text={file} />
              ) : (
                <Link to={`/jobs/${job}`}>
                  <WrappableName text={shortName(file)} />
                </Link>
              )}
            </span>
            <span class="length">
              <i style={{ width: `${(100 * ms) / longestMs}%` }} />
            </span>
            <span class="number">{formatDuration(ms)}</span>
            <span class="dim machine">{node ?? '(local)'}</span>
          </li>
        ))}
      </ol>
    </Card>
  )
}
