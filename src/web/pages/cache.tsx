/** The page of a named cache: its hit rate over time by tool and by user, its size, its writers and its nodes. */
import { useRef } from 'preact/hooks'
import { formatTimeLimit, formatSize, plural } from '../../base/units.ts'
import {
  cacheRoleText,
  entryCountText,
  hitPercent,
  hitPercents,
  TIME_RANGE_LABELS,
  urlsOf,
} from '../../views/cache-traffic.ts'
import type { CacheDetail, TrafficSeries, TrafficTimeRange } from '../../wire/caches/caches.ts'
import { useLiveResponses } from '../live.ts'
import {
  TimeAgo,
  Card,
  EmptyState,
  Link,
  Meter,
  WrappableName,
  ProblemNote,
  StateBadge,
  PagePlaceholder,
} from '../components/basics.tsx'
import { CacheSetupInstructions, HitRate } from '../components/cache-components.tsx'
import { Chart } from '../components/chart.tsx'
import { Table } from '../components/table.tsx'
import { setQuery } from '../route.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

/** The time ranges, duplicated from wire/caches/caches.ts so that the dashboard does not load its schemas. */
const SPANS = ['2h', '1d', '30d'] as const satisfies readonly TrafficTimeRange[]
/** Line colours for the busiest tools or users. The rest appear only in the table. */
const COLOURS = ['--run', '--warn', '--good', '--kind-upload', '--bad', '--cached', '--dim']

type History = CacheDetail['history']

export function CachePage({
  name,
  query,
}: {
  readonly name: string
  readonly query: URLSearchParams
}) {
  const span = SPANS.find((one) => one === query.get('span')) ?? '1d'
  const { answers, problem } = useLiveResponses<{ cache: CacheDetail }>({
    cache: pathOf('GET /api/caches/{id}', { id: name, query: { span } }),
  })
  // Keep showing the old data while another time range loads, so that the button keeps the focus.
  const last = useRef<CacheDetail | undefined>(undefined)
  const cache = (last.current = answers.cache ?? last.current)
  if (cache === undefined || problem?.status === 404)
    return <PagePlaceholder title={name} problem={problem} />
  const { history } = cache
  return (
    <>
      <div class="head">
        <h1>{cache.name}</h1>
        <span class="dim">
          created <TimeAgo atMs={Date.parse(cache.createdAt)} /> by {cache.by}
        </span>
        <span class="actions">
          <span class="choice" role="group" aria-label="Time range">
            {SPANS.map((one) => (
              <button
                key={one}
                type="button"
                aria-pressed={one === span}
                onClick={() => setQuery({ span: one })}
              >
                {TIME_RANGE_LABELS[one]}
              </button>
            ))}
          </span>
        </span>
      </div>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <Tiles cache={cache} />
      {cache.problems.length > 0 && (
        <Card title="Needs attention" class="attention">
          <ul>
            {cache.problems.map((text) => (
              <li key={text} class="bad">
                {text}
              </li>
            ))}
          </ul>
        </Card>
      )}
      {history.tools.length === 0 ? (
        <Card title={`No tool has used it in the last ${TIME_RANGE_LABELS[history.span]}`}>
          <CacheSetupInstructions name={cache.name} />
        </Card>
      ) : (
        <>
          <div class="columns">
            <Rates title="Tool" history={history} rows={history.tools} />
            <Rates title="User" history={history} rows={history.users} />
          </div>
          <Amounts history={history} />
        </>
      )}
      <Writers cache={cache} />
      <Nodes nodes={cache.nodes} />
    </>
  )
}

function Tiles({ cache }: { readonly cache: CacheDetail }) {
  const { traffic } = cache.history.all
  const percent = hitPercent(traffic)
  return (
    <ul class="tiles">
      <li>
        <span>Size</span>
        <b>
          {formatSize(cache.bytes)}
          <small> of {formatSize(cache.quotaBytes)}</small>
        </b>
        <Meter value={cache.bytes} max={cache.quotaBytes} label="Size against the quota" />
      </li>
      <li>
        <span>Hit rate</span>
        <b>
          {percent ?? '–'}
          {percent !== null && <small> %</small>}
        </b>
        <small>of {plural(traffic.hits + traffic.misses, 'lookup')}</small>
      </li>
      <li>
        <span>Entries</span>
        <b>{cache.entries}</b>
        <small>evicted if unused for {formatTimeLimit(cache.ageMs)}</small>
      </li>
      <li>
        <span>Read</span>
        <b>{formatSize(traffic.readBytes)}</b>
        <small>in {plural(traffic.hits, 'hit')}</small>
      </li>
      <li>
        <span>Written</span>
        <b>{formatSize(traffic.writtenBytes)}</b>
        <small>
          in {plural(traffic.writes, 'write')}
          {traffic.refused > 0 && `; ${traffic.refused} refused`}
        </small>
      </li>
    </ul>
  )
}

/** Returns the chart's time axis, placing each sample at the end of its interval. */
function timesOf({ from, stepMs, all }: History) {
  const fromMs = Date.parse(from)
  const times = all.hits.map((_, at) => fromMs + (at + 1) * stepMs)
  return { times, span: { fromMs, toMs: fromMs + times.length * stepMs } }
}

function Rates({
  title,
  history,
  rows,
}: {
  readonly title: string
  readonly history: History
  readonly rows: readonly TrafficSeries[]
}) {
  const label = `Hit rate by ${title.toLowerCase()}`
  // Sort by name, so that a line keeps its colour when the ranking changes.
  const series = rows
    .filter(({ traffic }) => hitPercent(traffic) !== null)
    .slice(0, COLOURS.length)
    .toSorted((a, b) => a.name.localeCompare(b.name))
    .map((row, at) => ({ label: row.name, colour: COLOURS[at] ?? '', values: hitPercents(row) }))
  return (
    <Card>
      <Chart label={label} kind="rates" series={series} {...timesOf(history)} />
      <Table
        label={`Traffic by ${title.toLowerCase()}`}
        rows={rows}
        keyOf={({ name }) => name}
        columns={[
          { title, class: 'main', cell: ({ name }) => <WrappableName text={name} /> },
          {
            title: 'Hit rate',
            cell: ({ name, traffic }) => <HitRate traffic={traffic} of={name} />,
          },
          { title: 'Hits', class: 'number', cell: ({ traffic }) => traffic.hits },
          { title: 'Misses', class: 'number', cell: ({ traffic }) => traffic.misses },
          {
            title: 'Writes',
            class: 'number wide',
            cell: ({ traffic }) => (
              <>
                {traffic.writes}
                {traffic.refused > 0 && <small class="note">{traffic.refused} refused</small>}
              </>
            ),
          },
        ]}
      />
    </Card>
  )
}

function Amounts({ history }: { readonly history: History }) {
  const lookups = [
    { label: 'misses', colour: '--kind-fetch', values: history.all.misses },
    { label: 'hits', colour: '--part-cached', values: history.all.hits },
  ]
  const size = [{ label: 'size', colour: '--run', values: history.bytes }]
  return (
    <div class="columns">
      <Card>
        <Chart
          label={`Lookups per ${formatTimeLimit(history.stepMs)}`}
          kind="stack"
          series={lookups}
          {...timesOf(history)}
        />
      </Card>
      <Card>
        <Chart label="Size over time" kind="bytes" series={size} {...timesOf(history)} />
      </Card>
    </div>
  )
}

function Writers({ cache: { name, writers, bytes } }: { readonly cache: CacheDetail }) {
  if (writers.length === 0)
    return (
      <Card title="Writers">
        <EmptyState>The cache is empty.</EmptyState>
      </Card>
    )
  return (
    <Card title="Writers">
      <Table
        label="Writers"
        rows={writers}
        keyOf={({ writer }) => writer}
        columns={[
          { title: 'Writer', class: 'main', cell: ({ writer }) => <WrappableName text={writer} /> },
          {
            title: 'Size',
            cell: (row) => (
              <span class="amount">
                <Meter value={row.bytes} max={bytes} label={`Share of ${row.writer}`} />
                {formatSize(row.bytes)}
              </span>
            ),
          },
          { title: 'Entries', class: 'number', cell: ({ entries }) => entries },
        ]}
      />
      <p class="dim">
        To remove what one of them wrote: <code>mesh cache clear {name} --by WRITER</code>
      </p>
    </Card>
  )
}

function Nodes({ nodes }: Pick<CacheDetail, 'nodes'>) {
  return (
    <Card title="Nodes">
      {nodes.length === 0 ? (
        <EmptyState>No node stores or serves it yet.</EmptyState>
      ) : (
        <Table
          label="Nodes of the cache"
          rows={nodes.toSorted((a, b) =>
            a.name.localeCompare(b.name, undefined, { numeric: true }),
          )}
          keyOf={({ name }) => name}
          columns={[
            {
              title: 'State',
              cell: ({ isOnline }) => <StateBadge state={isOnline ? 'online' : 'offline'} />,
            },
            {
              title: 'Node',
              class: 'main',
              cell: (node) => (
                <>
                  <Link to={`/nodes/${encodeURIComponent(node.name)}`}>{node.name}</Link>
                  <small class="note">{urlsOf(node).join(', ')}</small>
                </>
              ),
            },
            { title: 'Role', cell: cacheRoleText },
            {
              title: 'Index',
              class: 'number wide',
              cell: ({ entries }) => (entries === null ? '' : entryCountText(entries)),
            },
          ]}
        />
      )}
    </Card>
  )
}
