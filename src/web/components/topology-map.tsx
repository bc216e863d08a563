/** Shows the mesh topology as nested boxes, with each parent containing its children. */
import { plural } from '../../base/units.ts'
import type { NodeView, TopSnapshot } from '../../wire/api/api.ts'
import { Link } from './basics.tsx'

/** A box with more nodes than this shows tiles without names. */
const NAMED_MAX = 48

interface TreeProps {
  readonly nodes: readonly NodeView[]
  readonly busy: TopSnapshot['nodes']
}

export function TopologyMap({ nodes, busy }: TreeProps) {
  const below = Map.groupBy(nodes, ({ parent }) => parent ?? '')
  const names = new Set(nodes.map(({ name }) => name))
  const tops = nodes.filter(({ parent }) => parent === null || !names.has(parent))
  const now = new Map(busy.map((node) => [node.peerId, node]))
  return (
    <div class="tree">
      {tops
        .filter(({ name }) => below.has(name))
        .map((node) => (
          <Branch key={node.peerId} node={node} below={below} now={now} depth={0} />
        ))}
      <Leaves nodes={tops.filter(({ name }) => !below.has(name))} now={now} />
    </div>
  )
}

type Now = ReadonlyMap<string, TopSnapshot['nodes'][number]>

function Leaves({ nodes, now }: { readonly nodes: readonly NodeView[]; readonly now: Now }) {
  if (nodes.length === 0) return null
  const isNamed = nodes.length <= NAMED_MAX
  return (
    <div class={`leaves${isNamed ? '' : ' is-many'}`}>
      {nodes
        .toSorted((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }))
        .map((leaf) => (
          <Tile key={leaf.peerId} node={leaf} now={now.get(leaf.peerId)} isNamed={isNamed} />
        ))}
    </div>
  )
}

interface BranchProps {
  readonly node: NodeView
  readonly below: ReadonlyMap<string, readonly NodeView[]>
  readonly now: Now
  readonly depth: number
}

/** Maximum nesting depth, which guards against cycles of parents. */
const DEPTH_MAX = 16

function Branch({ node, below, now, depth }: BranchProps) {
  const children = (depth < DEPTH_MAX ? below.get(node.name) : undefined) ?? []
  const heads = children.filter(({ name }) => below.has(name))
  const leaves = children.filter(({ name }) => !below.has(name))
  return (
    <div class="branch">
      <header>
        <Tile node={node} now={now.get(node.peerId)} isNamed />
        {children.length > 0 && <span class="dim">{plural(children.length, 'node')} below it</span>}
      </header>
      <Leaves nodes={leaves} now={now} />
      {heads.map((head) => (
        <Branch key={head.peerId} node={head} below={below} now={now} depth={depth + 1} />
      ))}
    </div>
  )
}

function Tile({
  node,
  now,
  isNamed,
}: {
  readonly node: NodeView
  readonly now: TopSnapshot['nodes'][number] | undefined
  readonly isNamed: boolean
}) {
  const cpus = now?.cpus ?? node.capacity.cpus
  const busy = now?.busy ?? node.allocated.cpus
  const state = now?.state ?? node.state
  const text = `${node.name}: ${state}, ${busy} of ${plural(cpus, 'CPU')} busy`
  return (
    <Link to={`/nodes/${encodeURIComponent(node.name)}`} class={`tile node-${state}`}>
      <i title={text}>
        <i style={{ height: `${cpus === 0 ? 0 : (100 * busy) / cpus}%` }} />
      </i>
      {isNamed ? <span>{node.name}</span> : <span class="unseen">{text}</span>}
    </Link>
  )
}
