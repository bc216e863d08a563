/** One request: why it failed or what it waits for, what ran when, its graph, and every job. */
import type { ComponentChildren } from 'preact'
import { useContext, useEffect, useMemo, useState } from 'preact/hooks'
import { formatDuration, formatSize, plural } from '../../base/units.ts'
import { needsOf } from '../../views/needs.ts'
import { criticalPath, spansOf, type Needs, type Span } from '../../views/spans.ts'
import { EARLIER_PATH, earlierGraph, whyBuilt } from '../../views/why-built.ts'
import type { Failure, JobView, RequestView } from '../../wire/api.ts'
import type { Graph } from '../../wire/derivation.ts'
import { ask } from '../api.ts'
import { useLive } from '../live.ts'
import { runsOf } from '../log/ansi.ts'
import { errorLine } from '../log/find.ts'
import { Button, useOrders } from '../parts/actions.tsx'
import {
  Ago,
  Card,
  countsText,
  Empty,
  Link,
  Loading,
  Name,
  Offline,
  ProblemNote,
  Progress,
  StateBadge,
  Took,
  Unanswered,
} from '../parts/basics.tsx'
import { BuiltAnew, cachedText } from '../parts/built-anew.tsx'
import { JobGraph } from '../parts/graph.tsx'
import { JobTable, stateOfJob } from '../parts/job-table.tsx'
import { Stream } from '../parts/stream.tsx'
import { setQuery, useTitle } from '../route.ts'
import { now } from '../time.ts'
import { useMay } from '../who.ts'

interface Answers {
  readonly told: {
    readonly request: RequestView
    readonly jobs: readonly JobView[]
    readonly notices: readonly string[]
  }
}

export function Request({ id }: { readonly id: string }) {
  const { answers, problem } = useLive<Answers>({ told: `/api/requests/${id}/events` })
  const { told } = answers
  useTitle(told?.request?.name)
  // Whoever may not read it sees how it goes, and no more.
  if (problem?.code === 'MESH0603') return <OfOthers id={id} />
  if (told?.request === undefined) return <Unanswered title={id} problem={problem} />
  return (
    <>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <Head request={told.request} />
      <Whole {...told} />
    </>
  )
}

function Whole(told: Answers['told']) {
  const graph = useGraph(told.request.id)
  const needs = useMemo(() => (graph === undefined ? NOTHING : needsOf(graph)), [graph])
  return (
    <RequestBody {...told} needs={needs}>
      {graph !== undefined && <Compare request={told.request} jobs={told.jobs} graph={graph} />}
    </RequestBody>
  )
}

function OfOthers({ id }: { readonly id: string }) {
  const { answers, problem } = useLive<{ request: RequestView; jobs: readonly JobView[] }>({
    request: `/api/requests/${id}`,
    jobs: `/api/jobs?request=${id}&limit=500`,
  })
  const { request, jobs } = answers
  useTitle(request?.name)
  if (request === undefined) return <Unanswered title={id} problem={problem} />
  return (
    <>
      <Head request={request} />
      <p class="dim">Its logs and outputs are for {request.user} and operators.</p>
      <Card title="Jobs">{jobs === undefined ? <Loading /> : <JobTable jobs={jobs} />}</Card>
    </>
  )
}

const NOTHING: Needs = new Map()

function useGraph(id: string): Graph | undefined {
  const [graph, setGraph] = useState<Graph>()
  useEffect(() => {
    let isMeant = true
    ask<Graph>(`/api/requests/${id}/graph`).then(
      (answer) => isMeant && setGraph(answer),
      // The page says by its other questions what is wrong.
      () => undefined,
    )
    return () => {
      isMeant = false
      setGraph(undefined)
    }
  }, [id])
  return graph
}

/** What was built anew, beside the last request of the same name: asked when somebody wants to know. */
function Compare({
  request,
  jobs,
  graph,
}: {
  readonly request: RequestView
  readonly jobs: readonly JobView[]
  readonly graph: Graph
}) {
  const [earlier, setEarlier] = useState<{ readonly graph: Graph | undefined }>()
  const built = request.counts.total - request.counts.cached
  const compare = async (): Promise<void> => {
    const listed = await ask<RequestView[]>(EARLIER_PATH)
    const read = (id: string): Promise<Graph | undefined> =>
      ask<Graph>(`/api/requests/${id}/graph`).catch(() => undefined)
    setEarlier({ graph: await earlierGraph(request, listed, read) })
  }
  if (built === 0 || request.endedAt === null) return null
  if (earlier === undefined)
    return (
      <Card title="Cache hits and misses" aside={<span class="dim">{cachedText(request)}</span>}>
        <Button onClick={() => void compare().catch(() => setEarlier({ graph: undefined }))}>
          Compare with the last request of this name
        </Button>
      </Card>
    )
  const reasons = whyBuilt({ jobs, graph, earlier: earlier.graph })
  return <BuiltAnew request={request} reasons={reasons} />
}

export function Head({ request }: { readonly request: RequestView }) {
  const { id, name, user, state, submittedAt, endedAt, counts, held } = request
  const fromMs = Date.parse(submittedAt)
  return (
    <>
      <header class="head">
        <h1>{name}</h1>
        <StateBadge state={held === undefined ? state : 'held'} />
        <Levers request={request} />
      </header>
      <p class="dim">
        <code>{id}</code> by <Link to={`/requests?user=${encodeURIComponent(user)}`}>{user}</Link>,
        submitted <Ago atMs={fromMs} />, {endedAt === null ? 'takes ' : 'took '}
        <Took fromMs={fromMs} toMs={endedAt === null ? null : Date.parse(endedAt)} />
        {held !== undefined &&
          `; held by ${held.by}${held.reason === '' ? '' : `: ${held.reason}`}`}
      </p>
      <div class="counts">
        <Progress counts={counts} />
        <span>
          {plural(counts.total, 'job')}: {countsText(counts)}
        </span>
      </div>
    </>
  )
}

function Levers({
  request: { id, user, state, counts, priority = 50, held },
}: {
  readonly request: RequestView
}) {
  const may = useMay()
  const { give, isBusy, outcome } = useOrders()
  if (!may('steer', user)) return null
  const path = `/api/requests/${id}`
  const isActive = state === 'running' || state === 'waiting'
  return (
    <span class="actions">
      {outcome}
      {isActive && (
        <>
          <label>
            Priority{' '}
            <input
              type="number"
              min={0}
              max={100}
              value={priority}
              disabled={isBusy}
              onChange={(event) =>
                void give(
                  `${path}/boost`,
                  { priority: event.currentTarget.valueAsNumber },
                  'priority set',
                )
              }
            />
          </label>
          {held === undefined ? (
            <Button isBusy={isBusy} onClick={() => void give(`${path}/hold`, {}, 'held')}>
              Hold
            </Button>
          ) : (
            <Button isBusy={isBusy} onClick={() => void give(`${path}/release`, {}, 'released')}>
              Release
            </Button>
          )}
          <Button
            isBusy={isBusy}
            sure={`Cancel ${plural(counts.waiting + counts.running, 'job')}?`}
            onClick={() => void give(`${path}/cancel`, {}, 'cancelled')}
          >
            Cancel
          </Button>
        </>
      )}
      {(state === 'failed' || state === 'cancelled') && (
        <Button isBusy={isBusy} onClick={() => void give(`${path}/retry`, {}, 'tried again')}>
          Retry
        </Button>
      )}
    </span>
  )
}

interface RequestParts {
  readonly request: RequestView
  readonly jobs: readonly JobView[]
  readonly notices: readonly string[]
  readonly needs: Needs
  readonly children?: ComponentChildren
}

/** All below the head of the page. */
export function RequestBody({ request, jobs, notices, needs, children }: RequestParts) {
  const isActive = request.endedAt === null
  const fromMs = Date.parse(request.submittedAt)
  const { spans, path } = useMemo(() => {
    const nowMs = request.endedAt === null ? now() : Date.parse(request.endedAt)
    const { spans: all } = spansOf({ fromMs, nowMs, jobs, needs })
    return { spans: all, path: criticalPath(all, needs) }
  }, [jobs, needs, request.endedAt])
  const bars = useMemo(
    () =>
      spans.flatMap(({ attempt, job, group }) =>
        attempt === undefined
          ? []
          : [
              {
                ...{ id: attempt.id, group, name: job.name, job: job.id },
                ...{ state: attempt.state, phases: attempt.phases },
                fromMs: Date.parse(attempt.startedAt),
                toMs: attempt.endedAt === null ? null : Date.parse(attempt.endedAt),
              },
            ],
      ),
    [spans],
  )
  const critical = useMemo(() => new Set(path.map(({ job }) => job.name)), [path])
  const firstMs = bars.reduce((ms, bar) => Math.min(ms, bar.fromMs), fromMs)
  const lastMs = request.endedAt === null ? null : Date.parse(request.endedAt)
  return (
    <>
      {notices.map((text) => (
        <p key={text} class="notice">
          {text}
        </p>
      ))}
      {request.failures.map((failure) => (
        <FailureCard key={failure.job} failure={failure} />
      ))}
      {isActive && <Reasons jobs={jobs} />}
      {bars.length > 0 && (
        <Card title="Timeline">
          <Stream
            label={`Runs of ${request.name}`}
            bars={bars}
            shown={{ fromMs: firstMs, toMs: lastMs }}
          />
        </Card>
      )}
      {path.length > 1 && <Path path={path} fromMs={fromMs} />}
      {jobs.length > 1 && needs.size > 0 && (
        <Card title="Graph" aside={<span class="dim">a job's dependencies are to its left</span>}>
          <JobGraph jobs={jobs} needs={needs} critical={critical} />
        </Card>
      )}
      {children}
      <Jobs jobs={jobs} />
      <Moved request={request} />
    </>
  )
}

const LINES_BEFORE = 2

/**
 * Shows the first error of a log whose end this is, or the end: what else ran at that time has gone on. Called once for
 * each element: whoever scrolls afterwards is left alone.
 */
function toError(element: HTMLElement | null): void {
  if (element === null) return
  const text = element.textContent
  const [line, count] = [errorLine(text), text.split('\n').length]
  const { scrollHeight } = element
  element.scrollTop =
    line === -1 ? scrollHeight : (scrollHeight * Math.max(0, line - LINES_BEFORE)) / count
}

function FailureCard({ failure }: { readonly failure: Failure }) {
  const { job, name, node, message, code, logTail, kept } = failure
  return (
    <Card
      class="failure"
      title={<Link to={`/jobs/${job}`}>{name}</Link>}
      aside={!useContext(Offline) && node !== null && <Link to={`/jobs/${job}`}>Whole log</Link>}
    >
      <p class="bad">
        {message || code}
        {node !== null && ` on ${node}`}
      </p>
      {logTail !== '' && (
        <pre tabIndex={0} ref={toError}>
          {runsOf(logTail.trimEnd()).map(({ text, classes }, at) => (
            <span key={at} class={classes}>
              {text}
            </span>
          ))}
        </pre>
      )}
      {kept !== undefined && (
        <p>
          Its build directory was kept: <code>mesh get {kept} -o DIR</code>
        </p>
      )}
    </Card>
  )
}

const REASONS_SHOWN = 10

/** Why its jobs wait, those that wait for other jobs of it left out. */
function Reasons({ jobs }: { readonly jobs: readonly JobView[] }) {
  const waiting = jobs.filter(
    ({ state, why }) => state === 'waiting' && why !== undefined && why.class !== 'inputs',
  )
  const reasons = [...Map.groupBy(waiting, ({ why }) => why?.text ?? '')]
    .toSorted(([, a], [, b]) => b.length - a.length)
    .slice(0, REASONS_SHOWN)
  if (reasons.length === 0) return null
  return (
    <Card title="Waiting for">
      <ul class="reasons">
        {reasons.map(([text, [first, ...others]]) => (
          <li key={text}>
            <b>{others.length + 1}</b>
            <span>
              {text}
              <br />
              {first !== undefined && <Link to={`/jobs/${first.id}`}>{first.name}: why</Link>}
            </span>
          </li>
        ))}
      </ul>
    </Card>
  )
}

const PATH_SHOWN = 25

function Path({ path, fromMs }: { readonly path: readonly Span[]; readonly fromMs: number }) {
  const longest = Math.max(1, ...path.map((span) => span.toMs - span.fromMs))
  const spentMs = path.reduce((sum, span) => sum + span.toMs - span.fromMs, 0)
  const slowest = path.toSorted((a, b) => b.toMs - b.fromMs - (a.toMs - a.fromMs))
  const shown = new Set(slowest.slice(0, PATH_SHOWN))
  return (
    <Card
      title="Critical path"
      aside={
        <span class="dim">
          {plural(path.length, 'job')} one after the other: {formatDuration(spentMs)} of{' '}
          {formatDuration((path.at(-1)?.toMs ?? fromMs) - fromMs)}
        </span>
      }
    >
      <ol class="path">
        {path
          .filter((span) => shown.has(span))
          .map((span) => (
            <li key={span.job.id}>
              <Link to={`/jobs/${span.job.id}`}>
                <Name text={span.job.name} />
              </Link>
              <span class="length">
                <i style={{ width: `${(100 * (span.toMs - span.fromMs)) / longest}%` }} />
              </span>
              <span class="number">{formatDuration(span.toMs - span.fromMs)}</span>
            </li>
          ))}
      </ol>
      {path.length > PATH_SHOWN && (
        <p class="dim">
          These are the {PATH_SHOWN} slowest of {path.length}.
        </p>
      )}
    </Card>
  )
}

/** What of the jobs is shown. It is in the address of the page; a page in a file keeps it by itself. */
function useFilters(): readonly [
  filters: { readonly state: string; readonly name: string },
  change: (changes: Readonly<Record<string, string>>) => void,
] {
  const isOffline = useContext(Offline)
  const [own, setOwn] = useState<Readonly<Record<string, string>>>({})
  const query = new URLSearchParams(isOffline ? own : location.search)
  return [
    { state: query.get('state') ?? '', name: query.get('name') ?? '' },
    isOffline ? (changes) => setOwn({ ...own, ...changes }) : setQuery,
  ]
}

function Jobs({ jobs }: { readonly jobs: readonly JobView[] }) {
  const [{ state, name: sought }, change] = useFilters()
  const counts = useMemo(() => Map.groupBy(jobs, stateOfJob), [jobs])
  const shown = useMemo(
    () =>
      jobs
        .filter(
          (job) =>
            (state === '' || stateOfJob(job) === state) &&
            job.name.toLowerCase().includes(sought.toLowerCase()),
        )
        .toSorted((a, b) => rank(a) - rank(b)),
    [jobs, state, sought],
  )
  return (
    <Card
      title="Jobs"
      aside={
        <span class="filters">
          <span class="choice" role="group" aria-label="State">
            {['', ...counts.keys()].map((one) => (
              <button
                key={one}
                type="button"
                aria-pressed={one === state}
                onClick={() => change({ state: one })}
              >
                {one === '' ? `all ${jobs.length}` : `${one} ${counts.get(one)?.length}`}
              </button>
            ))}
          </span>
          <input
            type="search"
            placeholder="Name"
            aria-label="Jobs by name"
            value={sought}
            onInput={(event) => change({ name: event.currentTarget.value })}
          />
        </span>
      }
    >
      {shown.length === 0 ? <Empty>There is no such job.</Empty> : <JobTable jobs={shown} />}
    </Card>
  )
}

/** What somebody looks for comes first. */
const ORDER = ['failed', 'running', 'leased', 'held', 'waiting', 'done', 'cached', 'cancelled']
const rank = (job: JobView): number => ORDER.indexOf(stateOfJob(job))

function Moved({
  request: { bytes, serialMs, wallMs, replicas },
}: {
  readonly request: RequestView
}) {
  const parts = [
    [bytes.peer, 'from other machines'],
    [bytes.mirror, 'from mirrors'],
    [bytes.local, 'were there already'],
    [bytes.root, 'sent by the root meanwhile'],
  ] as const
  const moved = parts.flatMap(([size, how]) => (size > 0 ? [`${formatSize(size)} ${how}`] : []))
  return (
    <p class="dim">
      {moved.length > 0 && `Inputs and outputs: ${moved.join(', ')}. `}
      {serialMs > 1.2 * wallMs &&
        `One after the other its jobs would have taken ${formatDuration(serialMs)}, ${(serialMs / wallMs).toFixed(1)} times as long. `}
      {replicas !== null &&
        `Of what was asked for there are ${plural(replicas, 'copy').replace('copys', 'copies')}.`}
    </p>
  )
}
