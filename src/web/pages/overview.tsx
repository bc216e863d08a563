/** The mesh at a glance: what is wrong, the last requests, what the machines do, and how busy they were. */
import { useMemo, useState } from 'preact/hooks'
import { formatDuration, plural } from '../../base/units.ts'
import {
  FULL_NODES_HINT,
  LOST_NODES_HINT,
  DISK_SPACE_HINT,
  WAITING_JOBS_HINT,
} from '../../views/problems.ts'
import type { NodeView, RequestView, Status, TopSnapshot } from '../../wire/api/api.ts'
import type { UtilizationHistory, UtilizationSample, Timeline } from '../../wire/work/timeline.ts'
import { useLiveResponses, only } from '../live.ts'
import { now } from '../time.ts'
import {
  Card,
  EmptyState,
  Link,
  Loading,
  Meter,
  ProblemNote,
  useNow,
  PagePlaceholder,
} from '../components/basics.tsx'
import { Chart } from '../components/chart.tsx'
import { RequestTable } from '../components/request-table.tsx'
import { TaskTimeline } from '../components/task-timeline.tsx'
import { TopologyMap } from '../components/topology-map.tsx'
import { pathOf } from '../../wire/routes/route-path.ts'

const SPANS_MIN = [1, 5, 15, 60] as const
const REQUESTS_SHOWN = 12
const HOUR_MS = 3600_000

interface Answers {
  readonly top: Pick<TopSnapshot, 'totals' | 'nodes' | 'waiting' | 'users'>
  readonly status: Pick<Status, 'problems' | 'notices' | 'root' | 'name'>
  readonly requests: readonly RequestView[]
  readonly timeline: Pick<Timeline, 'bars'>
  readonly history: UtilizationHistory
  readonly nodes: readonly NodeView[]
}

const PATHS = {
  top: only(pathOf('GET /api/top'), 'totals', 'nodes', 'waiting', 'users'),
  status: only(pathOf('GET /api/status'), 'problems', 'notices', 'root', 'name'),
  requests: pathOf('GET /api/requests', { query: { limit: REQUESTS_SHOWN, outputs: '0' } }),
  timeline: pathOf('GET /api/timeline'),
  history: pathOf('GET /api/history', { query: { minutes: 60 } }),
  nodes: pathOf('GET /api/nodes'),
}

export function OverviewPage() {
  const { answers, problem } = useLiveResponses<Answers>(PATHS)
  const { top, status, requests, history, nodes, timeline } = answers
  if (top === undefined) return <PagePlaceholder title="Overview" problem={problem} />
  return (
    <>
      <h1 class="unseen">Overview</h1>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <Tiles totals={top.totals} waiting={top.waiting} history={history} />
      <Attention status={status} top={top} />
      <Card title="Latest requests" aside={<Link to="/requests">All requests</Link>}>
        {requests === undefined ? (
          <Loading />
        ) : requests.length === 0 ? (
          <EmptyState>
            Nothing was submitted yet. Try <code>mesh run -- gcc --version</code>
          </EmptyState>
        ) : (
          <RequestTable requests={newestFirst(requests)} />
        )}
      </Card>
      <Activity timeline={timeline} nodes={top.nodes} />
      {history !== undefined && <Busy history={history} />}
      <div class="columns">
        <WaitReasonsCard waiting={top.waiting} />
        <UserUsageCard users={top.users} />
      </div>
      <Card title="The mesh" aside={<Link to="/nodes">All nodes</Link>}>
        {nodes === undefined ? <Loading /> : <TopologyMap nodes={nodes} busy={top.nodes} />}
      </Card>
    </>
  )
}

export const newestFirst = (requests: readonly RequestView[]): RequestView[] =>
  requests.toSorted((a, b) => (a.submittedAt < b.submittedAt ? 1 : -1))

/** Returns how far back the samples reach. A root has none from before its start, or from before it took the lead. */
function recordedMs({ samples, stepMs }: UtilizationHistory): number {
  const [first, last] = [samples[0], samples.at(-1)]
  return first === undefined || last === undefined ? 0 : last.at - first.at + stepMs
}

function Tiles({
  totals: { cpus, jobs, nodes, perSecond },
  waiting,
  history,
}: Pick<TopSnapshot, 'totals' | 'waiting'> & { readonly history: UtilizationHistory | undefined }) {
  // The totals leave out the jobs that wait for other jobs, and the list has only the most frequent reasons.
  const waitingCount = Math.max(
    jobs.waiting,
    waiting.reduce((sum, { count }) => sum + count, 0),
  )
  const spanMs = history === undefined ? 0 : recordedMs(history)
  const all = Object.values(nodes).reduce((sum, count) => sum + (count ?? 0), 0)
  const ended = { built: 0, cached: 0, failed: 0 }
  for (const sample of history?.samples ?? [])
    for (const how of ['built', 'cached', 'failed'] as const) ended[how] += sample[how]
  const settled = ended.built + ended.cached
  return (
    <ul class="tiles">
      <li>
        <span>CPUs busy</span>
        <b>
          {cpus.busy}
          <small> of {cpus.total}</small>
        </b>
        <Meter value={cpus.busy} max={cpus.total} label="CPUs busy" />
      </li>
      <li>
        <span>Jobs running</span>
        <b>{jobs.running}</b>
        <small>{perSecond === undefined ? '' : `${perSecond.ended} finish each second`}</small>
      </li>
      <li>
        <span>Jobs waiting</span>
        <b>{waitingCount}</b>
        <small>
          <Link to="/queue">{waitingCount === 0 ? 'the queue is empty' : 'what for'}</Link>
        </small>
      </li>
      <li>
        <span>From the cache</span>
        <b>
          {settled === 0 ? '–' : Math.round((100 * ended.cached) / settled)}
          {settled > 0 && <small> %</small>}
        </b>
        <small>
          {spanMs === 0
            ? 'no figures yet'
            : `of ${plural(settled, 'job')} within ${spanMs < HOUR_MS ? formatDuration(spanMs) : 'an hour'}`}
        </small>
      </li>
      <li>
        <span>Nodes ready</span>
        <b>
          {nodes.ready ?? 0}
          <small> of {all}</small>
        </b>
        <Meter value={nodes.ready ?? 0} max={all} label="Nodes ready" />
      </li>
    </ul>
  )
}

/** Wait reasons that do not clear on their own. */
const STUCK = new Set([
  'unsatisfiable',
  'missing',
  'unreachable',
  'rebind',
  'refused',
  'version',
  'away',
])
const TROUBLED = new Set(['lost', 'quarantined', 'full', 'broken', 'draining', 'drained'])
const TROUBLES_SHOWN = 8

/** Returns whether a problem needs its own line, because no job or node entry already covers it. */
const isOwnLine = (problem: string): boolean =>
  ![WAITING_JOBS_HINT, FULL_NODES_HINT, LOST_NODES_HINT, DISK_SPACE_HINT].some((end) =>
    problem.endsWith(end),
  )

function Attention({
  status,
  top,
}: {
  readonly status: Answers['status'] | undefined
  readonly top: Answers['top']
}) {
  const nodes = top.nodes.filter(({ state }) => TROUBLED.has(state))
  const troubles = [
    ...(status?.problems ?? [])
      .filter(isOwnLine)
      .filter((text) => !nodes.some(({ name }) => text.startsWith(`${name} is full: `)))
      .map((text) => ({ key: text, tone: 'bad', text: <>{text}</> })),
    ...(status?.notices ?? []).map((text) => ({ key: text, tone: 'warn', text: <>{text}</> })),
    ...top.waiting
      .filter((reason) => STUCK.has(reason.class))
      .map(({ text, count, oldestMs }) => ({
        key: text,
        tone: 'bad',
        text: (
          <>
            <Link to="/queue">{plural(count, 'job')}</Link> cannot start: {text}, for{' '}
            {formatDuration(oldestMs)}
          </>
        ),
      })),
    ...nodes.slice(0, TROUBLES_SHOWN).map(({ peerId, name, state, note }) => ({
      key: peerId,
      tone: state.startsWith('drain') ? 'warn' : 'bad',
      text: (
        <>
          <Link to={`/nodes/${encodeURIComponent(name)}`}>{name}</Link> is {state}
          {note !== '' && `: ${note}`}
        </>
      ),
    })),
  ]
  if (troubles.length === 0) return null
  return (
    <Card title="Needs attention" class="attention">
      <ul>
        {troubles.map(({ key, tone, text }) => (
          <li key={key} class={tone}>
            {text}
          </li>
        ))}
        {nodes.length > TROUBLES_SHOWN && (
          <li class="warn">
            <Link to="/nodes">{plural(nodes.length - TROUBLES_SHOWN, 'further node')}</Link>
          </li>
        )}
      </ul>
    </Card>
  )
}

/** Maximum number of workers in the mesh for which idle workers still get a timeline row. */
const IDLE_SHOWN = 40

function Activity({
  timeline,
  nodes,
}: {
  readonly timeline: Pick<Timeline, 'bars'> | undefined
  readonly nodes: TopSnapshot['nodes']
}) {
  const [chosen, setMinutes] = useState<number>()
  const workers = nodes.filter(({ cpus }) => cpus > 0)
  const names = workers.length > IDLE_SHOWN ? [] : workers.map(({ name }) => name)
  const bars = useMemo(
    () => (timeline?.bars ?? []).map((bar) => ({ ...bar, group: bar.node })),
    [timeline],
  )
  // Show only the last minute by default if all activity is that recent.
  const first = bars.reduce((ms, { fromMs }) => Math.min(ms, fromMs), Infinity)
  const minutes = chosen ?? (now() - first < 60_000 ? 1 : 5)
  const spans = (
    <span class="choice" role="group" aria-label="Time range">
      {SPANS_MIN.map((span) => (
        <button
          key={span}
          type="button"
          aria-pressed={span === minutes}
          onClick={() => setMinutes(span)}
        >
          {span === 60 ? '1 h' : `${span} min`}
        </button>
      ))}
    </span>
  )
  return (
    <Card title="Machine activity" aside={spans}>
      <TaskTimeline
        label="Task stream"
        bars={bars}
        groups={names}
        shown={{ fromMs: -minutes * 60_000, toMs: null }}
      />
    </Card>
  )
}

function Busy({ history }: { readonly history: UtilizationHistory }) {
  const { samples } = history
  const nowMs = Math.floor(useNow() / 10_000) * 10_000
  const span = { fromMs: nowMs - HOUR_MS, toMs: nowMs }
  const minuteMs = Math.ceil(nowMs / 60_000) * 60_000
  const { times, queue, ended } = useMemo(() => {
    // Aggregate by minute, because ten-second bars are too thin to read.
    const within = Map.groupBy(samples, ({ at }) => Math.ceil(at / 60_000))
    const last = minuteMs / 60_000
    const minutes = Array.from({ length: 60 }, (_, at) => last - 59 + at)
    const values = (of: (sample: UtilizationSample) => number): number[] => samples.map(of)
    const sums = (how: 'built' | 'cached' | 'failed'): number[] =>
      minutes.map((minute) =>
        (within.get(minute) ?? []).reduce((sum, sample) => sum + sample[how], 0),
      )
    return {
      times: { fine: values(({ at }) => at), minutes: minutes.map((minute) => minute * 60_000) },
      queue: [
        { label: 'waiting', colour: '--warn', values: values(({ waiting }) => waiting) },
        { label: 'running', colour: '--run', values: values(({ running }) => running) },
      ],
      ended: [
        { label: 'failed', colour: '--kind-failed', values: sums('failed') },
        { label: 'cached', colour: '--part-cached', values: sums('cached') },
        { label: 'built', colour: '--part-built', values: sums('built') },
      ],
    }
  }, [samples, minuteMs])
  const spanMs = recordedMs(history)
  const note = spanMs < HOUR_MS && (
    <small class="dim">
      The root has recorded {spanMs === 0 ? 'nothing yet' : `only ${formatDuration(spanMs)}`} since
      it started or took over.
    </small>
  )
  return (
    <div class="columns">
      <Card>
        <Chart
          label="Jobs in the queue"
          kind="lines"
          times={times.fine}
          series={queue}
          span={span}
        />
        {note}
      </Card>
      <Card>
        <Chart
          label="Jobs finished each minute"
          kind="stack"
          times={times.minutes}
          series={ended}
          span={{ fromMs: minuteMs - HOUR_MS, toMs: minuteMs }}
        />
        {note}
      </Card>
    </div>
  )
}

export function WaitReasonsCard({ waiting }: Pick<TopSnapshot, 'waiting'>) {
  return (
    <Card title="Why jobs wait">
      {waiting.length === 0 ? (
        <EmptyState>No job waits.</EmptyState>
      ) : (
        <ul class="reasons">
          {waiting
            .toSorted((a, b) => b.count - a.count)
            .map(({ text, count, oldestMs }) => (
              <li key={text}>
                <b>{count}</b>
                <span>
                  {text}
                  {oldestMs > 0 && <small class="dim"> for {formatDuration(oldestMs)}</small>}
                </span>
              </li>
            ))}
        </ul>
      )}
    </Card>
  )
}

export function UserUsageCard({ users }: Pick<TopSnapshot, 'users'>) {
  const most = Math.max(1, ...users.map(({ runningCpus }) => runningCpus))
  return (
    <Card title="Users">
      {users.length === 0 ? (
        <EmptyState>No builds yet.</EmptyState>
      ) : (
        <ul class="users">
          {users
            .toSorted((a, b) => b.runningCpus - a.runningCpus || b.usedCpuMs - a.usedCpuMs)
            .map(({ user, runningCpus, usedCpuMs }) => (
              <li key={user}>
                <Link to={`/requests?user=${encodeURIComponent(user)}`}>{user}</Link>
                <Meter value={runningCpus} max={most} label={`CPUs of ${user}`} />
                <span>
                  {runningCpus > 0 ? plural(runningCpus, 'CPU') : 'nothing now'}
                  <small class="dim">, {formatDuration(usedCpuMs)} lately</small>
                </span>
              </li>
            ))}
        </ul>
      )}
    </Card>
  )
}
