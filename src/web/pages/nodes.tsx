/** The list of nodes, with their state, capabilities and load. */
import { formatSize, plural } from '../../base/units.ts'
import type { NodeView, TopSnapshot } from '../../wire/api/api.ts'
import { useLiveResponses, only } from '../live.ts'
import {
  TimeAgo,
  Card,
  Link,
  Meter,
  ProblemNote,
  StateBadge,
  PagePlaceholder,
} from '../components/basics.tsx'
import { Table, type Column } from '../components/table.tsx'
import { TopologyMap } from '../components/topology-map.tsx'
import { setQuery } from '../route.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

interface Answers {
  readonly nodes: readonly NodeView[]
  readonly top: Pick<TopSnapshot, 'nodes'>
}

interface Row {
  readonly node: NodeView
  readonly cpus: number
  readonly busy: number
  readonly lentCpus: number | undefined
}

/** Returns whether a node is lost or broken, so that its capacity and load are unknown. */
const isGone = (state: NodeView['state']): boolean => state === 'lost' || state === 'broken'

const COLUMNS: readonly Column<Row>[] = [
  { title: 'State', cell: ({ node }) => <StateBadge state={node.state} /> },
  {
    title: 'Node',
    class: 'main',
    cell: ({ node }) => (
      <>
        <Link to={`/nodes/${encodeURIComponent(node.name)}`}>{node.name}</Link>
        <small class="note">{node.note}</small>
      </>
    ),
  },
  {
    title: 'CPUs',
    cell: ({ node, cpus, busy, lentCpus }) =>
      !isGone(node.state) &&
      cpus > 0 && (
        <span class="amount">
          <Meter value={busy} max={cpus} label="Busy CPUs" /> {busy}/{cpus}
          {lentCpus !== undefined && `, ${lentCpus} lent`}
        </span>
      ),
  },
  {
    title: 'Free memory',
    class: 'number wide',
    cell: ({ node: { state, capacity, allocated } }) =>
      !isGone(state) &&
      capacity.memoryBytes > 0 &&
      formatSize(Math.max(0, capacity.memoryBytes - allocated.memoryBytes)),
  },
  {
    title: 'Systems',
    class: 'wide',
    cell: ({ node }) => systemsOf(node).own.join(', '),
  },
  { title: 'Roles', class: 'wide', cell: ({ node }) => node.roles.join(', ') },
  {
    title: 'Seen',
    class: 'number wide',
    cell: ({ node }) => <TimeAgo atMs={Date.parse(node.lastSeenAt)} />,
  },
]

export function systemsOf({ environments }: NodeView): {
  readonly own: string[]
  readonly emulated: string[]
} {
  const of = (isEmulated: boolean): string[] => [
    ...new Set(
      environments
        .filter(({ machine }) => (machine !== undefined) === isEmulated)
        .map(({ system }) => system),
    ),
  ]
  return { own: of(false), emulated: of(true) }
}

export function NodeListPage({ query }: { readonly query: URLSearchParams }) {
  const { answers, problem } = useLiveResponses<Answers>({
    nodes: pathOf('GET /api/nodes'),
    top: only(pathOf('GET /api/top'), 'nodes'),
  })
  const sought = query.get('name') ?? ''
  const { nodes, top } = answers
  if (nodes === undefined) return <PagePlaceholder title="Nodes" problem={problem} />
  const now = new Map((top?.nodes ?? []).map((node) => [node.peerId, node]))
  const rows = nodes
    .filter((node) =>
      [node.name, ...node.roles, ...systemsOf(node).own].some((text) => text.includes(sought)),
    )
    .map((node) => ({
      node,
      cpus: now.get(node.peerId)?.cpus ?? node.capacity.cpus,
      busy: now.get(node.peerId)?.busy ?? node.allocated.cpus,
      lentCpus: (now.get(node.peerId) ?? node).lentCpus,
    }))
    .toSorted(
      (a, b) =>
        Number(a.node.state === 'ready') - Number(b.node.state === 'ready') ||
        a.node.name.localeCompare(b.node.name, undefined, { numeric: true }),
    )
  return (
    <>
      <h1>Nodes</h1>
      {problem !== undefined && <ProblemNote problem={problem} />}
      <Card
        title={plural(nodes.length, 'machine')}
        aside={
          <input
            type="search"
            placeholder="Name, role or system"
            aria-label="Nodes by name, role or system"
            value={sought}
            onInput={(event) => setQuery({ name: event.currentTarget.value.trim() })}
          />
        }
      >
        <Table label="Nodes" rows={rows} columns={COLUMNS} keyOf={({ node }) => node.peerId} />
      </Card>
      <Card title="Topology">
        <TopologyMap nodes={nodes} busy={top?.nodes ?? []} />
      </Card>
    </>
  )
}
