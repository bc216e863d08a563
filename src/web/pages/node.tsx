/** The page of one node: its capabilities, running jobs and CPU limit. */
import { useMemo, useState } from 'preact/hooks'
import { formatSize, plural } from '../../base/units.ts'
import type { JobView, NodeView, RequestView, TopSnapshot } from '../../wire/api/api.ts'
import type { Timeline } from '../../wire/work/timeline.ts'
import { useLiveResponses, only } from '../live.ts'
import { Button, useActionSender } from '../components/actions.tsx'
import {
  TimeAgo,
  Card,
  EmptyState,
  Loading,
  Meter,
  ProblemNote,
  StateBadge,
  PagePlaceholder,
} from '../components/basics.tsx'
import { useInputDraft } from '../components/draft.ts'
import { ACTIVE_REQUESTS_PATH, MultiRequestJobTable } from '../components/job-table.tsx'
import { TaskTimeline } from '../components/task-timeline.tsx'
import { usePermissionCheck } from '../current-user.ts'
import { systemsOf } from './nodes.tsx'
import { pathOf } from '../../wire/routes/route-path.ts'

interface Answers {
  readonly nodes: readonly NodeView[]
  readonly top: Pick<TopSnapshot, 'nodes'>
  readonly jobs: readonly JobView[]
  readonly requests: readonly RequestView[]
  readonly timeline: Pick<Timeline, 'bars'>
}

const STREAM_MS = 15 * 60_000

export function NodePage({ name }: { readonly name: string }) {
  const { answers, problem } = useLiveResponses<Answers>({
    nodes: pathOf('GET /api/nodes'),
    top: only(pathOf('GET /api/top'), 'nodes'),
    jobs: pathOf('GET /api/jobs', { query: { node: name, state: 'running,leased', limit: 200 } }),
    requests: ACTIVE_REQUESTS_PATH,
    timeline: pathOf('GET /api/timeline'),
  })
  const { nodes, top, jobs, requests = [], timeline } = answers
  const bars = useMemo(
    () =>
      (timeline?.bars ?? [])
        .filter((bar) => bar.node === name)
        .map((bar) => ({ ...bar, group: bar.node })),
    [timeline, name],
  )
  if (nodes === undefined) return <PagePlaceholder title={name} problem={problem} />
  const node = nodes.find((one) => one.name === name || one.peerId === name)
  if (node === undefined)
    return (
      <>
        <h1>{name}</h1>
        <EmptyState>The mesh knows no node of this name, or no longer.</EmptyState>
      </>
    )
  const now = top?.nodes.find(({ peerId }) => peerId === node.peerId)
  const cpus = now?.cpus ?? node.capacity.cpus
  const busy = now?.busy ?? node.allocated.cpus
  return (
    <>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <header class="head">
        <h1>{node.name}</h1>
        <StateBadge state={now?.state ?? node.state} />
        <DrainLever node={node} />
      </header>
      {node.note !== '' && <p class="notice">{node.note}</p>}
      {bars.length > 0 && (
        <Card title="The last 15 minutes">
          <TaskTimeline
            label={`What ${name} did`}
            bars={bars}
            shown={{ fromMs: -STREAM_MS, toMs: null }}
          />
        </Card>
      )}
      <div class="columns">
        <div>
          <Card title="CPUs for builds">
            {cpus === 0 && node.policy === undefined ? (
              <EmptyState>This node runs no builds.</EmptyState>
            ) : (
              <>
                <p class="amount">
                  <Meter value={busy} max={cpus} label="Busy CPUs" /> {busy} of {cpus} busy
                </p>
                <Slots node={node} cpus={cpus} />
                {node.policy !== undefined && <p class="dim">{node.policy.reason}</p>}
              </>
            )}
          </Card>
          <Card title="Runs now">
            {jobs === undefined ? (
              <Loading />
            ) : jobs.length === 0 ? (
              <EmptyState>Nothing.</EmptyState>
            ) : (
              <MultiRequestJobTable jobs={jobs} requests={requests} isRunning />
            )}
          </Card>
        </div>
        <Facts node={node} />
      </div>
    </>
  )
}

function DrainLever({ node: { name, drain, state } }: { readonly node: NodeView }) {
  const may = usePermissionCheck()
  const { give, isBusy, outcome } = useActionSender()
  const [reason, setReason] = useState('')
  if (!may('drain')) return null
  const isKeptBack = drain !== undefined || state === 'quarantined'
  const begin = async (): Promise<void> => {
    const order = { selector: name, reason }
    if (await give(pathOf('POST /api/nodes/drain'), order, 'takes no further jobs')) setReason('')
  }
  return (
    <form
      class="actions"
      onSubmit={(event) => {
        event.preventDefault()
        if (!isBusy) void begin()
      }}
    >
      {outcome}
      {isKeptBack ? (
        <Button
          isBusy={isBusy}
          onClick={() =>
            void give(pathOf('POST /api/nodes/undrain'), { selector: name }, 'takes jobs again')
          }
        >
          Undrain
        </Button>
      ) : (
        <>
          <input
            placeholder="Reason (visible to all)"
            aria-label="Reason to drain it"
            value={reason}
            onInput={(event) => setReason(event.currentTarget.value)}
          />
          <Button isBusy={isBusy} onClick={() => void begin()}>
            Drain
          </Button>
        </>
      )}
    </form>
  )
}

function Slots({ node, cpus }: { readonly node: NodeView; readonly cpus: number }) {
  const may = usePermissionCheck()
  const { give, isBusy, outcome } = useActionSender()
  const set = (count: number | null): Promise<boolean> =>
    give(
      pathOf('POST /api/nodes/slots'),
      { selector: node.name, cpus: count },
      count === null ? "the node's default" : `${plural(count, 'CPU')} for builds`,
    )
  const draft = useInputDraft(String(cpus), ({ valueAsNumber }) => set(valueAsNumber))
  if (!may('slots')) return null
  const most = Math.max(node.policy?.of ?? 0, cpus, node.slots?.cpus ?? 0)
  return (
    <div class="slots">
      <input
        type="range"
        min={0}
        max={most}
        disabled={isBusy}
        aria-label="CPUs for builds"
        {...draft}
      />
      <output>
        {draft.value} of {most}
      </output>
      {node.slots !== undefined && (
        <Button isBusy={isBusy} onClick={() => void set(null)}>
          Automatic
        </Button>
      )}
      {outcome}
      {node.slots !== undefined && (
        <p class="dim">
          Set by {node.slots.by} <TimeAgo atMs={Date.parse(node.slots.at)} />
        </p>
      )}
    </div>
  )
}

/** Machine properties that other rows already show. */
const DERIVED = new Set(['cpus', 'memory'])

function Facts({ node }: { readonly node: NodeView }) {
  const { own, emulated } = systemsOf(node)
  const features = [...new Set(node.environments.flatMap((one) => one.features))]
  const told = (node.facts ?? []).filter(
    ({ name }) => !DERIVED.has(name) && !own.includes(name) && !emulated.includes(name),
  )
  const facts: readonly (readonly [string, string])[] = [
    ['Systems', own.join(', ')],
    ['Emulates', emulated.join(', ')],
    ['Features', features.join(', ')],
    [
      'Builds in',
      [
        ...new Set(
          node.environments.map(({ isolation, vm }) =>
            vm === undefined ? isolation : `vm (${vm.isAccelerated ? 'accelerated' : 'emulated'})`,
          ),
        ),
      ].join(', '),
    ],
    ['Memory', node.capacity.memoryBytes > 0 ? formatSize(node.capacity.memoryBytes) : ''],
    ['Disk', node.capacity.diskBytes > 0 ? formatSize(node.capacity.diskBytes) : ''],
    [
      'Speed',
      node.speed === undefined || own.length === 0 ? '' : `${node.speed} × the reference machine`,
    ],
    ...told.map(({ name, value }) => [name, value] as const),
    ['Roles', node.roles.join(', ')],
    ['Parent', node.parent ?? 'none'],
    ['Address', node.http ?? 'none: it dials out'],
    ['Version', node.versions.mesh],
  ]
  return (
    <Card title="What it offers">
      <dl>
        {facts
          .filter(([, value]) => value !== '')
          .map(([title, value]) => (
            <div key={title}>
              <dt>{title}</dt>
              <dd>{value}</dd>
            </div>
          ))}
      </dl>
    </Card>
  )
}
