/** The table of `mesh why`: a row for each requirement, a column for each node or kind of nodes. Pure. */
import { plural } from '../base/units.ts'
import type { RequirementVerdict, JobWaitExplanation } from '../wire/api/api.ts'

/** Maximum number of nodes with their own columns; beyond it, similar nodes share a column. */
const NODES_APART_MAX = 12
/** Maximum length of a name in a column title. */
const TITLE_MAX = 32
const TAIL = 5

export interface Cell {
  readonly text: string
  readonly tone: 'good' | 'bad' | 'warn' | 'dim' | undefined
}

/** The table's contents. Names and amounts are unmodified text from the nodes. */
export interface NodeMatchTable {
  readonly columns: readonly string[]
  readonly rows: readonly { readonly label: string; readonly cells: readonly Cell[] }[]
}

interface Column {
  readonly title: string
  readonly verdicts: readonly RequirementVerdict[]
}

export function buildNodeMatchTable(why: JobWaitExplanation): NodeMatchTable {
  const columns = columnsOf(why)
  return {
    columns: columns.map(({ title }) => title),
    rows: rowsOf(why, columns).map(({ requirement, label }) => ({
      label,
      cells: columns.map(({ verdicts }) =>
        cellOf(verdicts.find((verdict) => verdict.requirement === requirement)),
      ),
    })),
  }
}

function columnsOf({ nodes, groups, nodeCount = nodes.length }: JobWaitExplanation): Column[] {
  if (groups !== undefined && (nodeCount > NODES_APART_MAX || nodes.length < nodeCount))
    return groups.map(({ title, count, verdicts }) => ({
      title: count === 1 ? shortened(title) : `${shortened(title)} (${plural(count, 'node')})`,
      verdicts,
    }))
  return nodes.map((node) => ({ title: titleOf(node, nodes), verdicts: node.verdicts }))
}

/** Returns a node's column title, adding the end of its peer id if two nodes have the same name. */
function titleOf(
  node: JobWaitExplanation['nodes'][number],
  nodes: JobWaitExplanation['nodes'],
): string {
  const isUnique = nodes.every((other) => other === node || other.node !== node.node)
  return isUnique || node.peerId === undefined
    ? shortened(node.node)
    : `${shortened(node.node)} …${node.peerId.slice(-TAIL)}`
}

const shortened = (name: string): string =>
  name.length <= TITLE_MAX ? name : `${name.slice(0, TITLE_MAX - 1)}~`

/** Selects the requirements to show. Without a selection, all are shown. */
function rowsOf(
  why: JobWaitExplanation,
  columns: readonly Column[],
): { readonly requirement: string; readonly label: string }[] {
  const all = columns.flatMap(({ verdicts }) => verdicts)
  const names = why.rows ?? [
    ...new Set(
      [...all.map(({ requirement }) => requirement), 'state'].filter((name) => name !== 'state'),
    ),
    'state',
  ]
  return names.flatMap((requirement) => {
    const verdict = all.find((one) => one.requirement === requirement)
    return verdict === undefined ? [] : [{ requirement, label: labelOf(verdict) }]
  })
}

/** Returns a requirement's label, such as `memory >= 32 GiB`. */
export const labelOf = ({ requirement, req, want }: RequirementVerdict): string =>
  req ?? (requirement === 'state' ? requirement : `${requirement} ${want}`)

/** Formats a verdict: `yes`, `no` (temporary) or `NO` (permanent) with the node's value, or `no*` (see the note). */
function cellOf(verdict: RequirementVerdict | undefined): Cell {
  if (verdict === undefined) return { text: '-', tone: 'dim' }
  const have = withoutUnit(verdict.brief ?? verdict.have, verdict.want)
  if (verdict.requirement === 'state') return { text: have, tone: verdict.ok ? undefined : 'warn' }
  if (verdict.ok) return { text: 'yes', tone: 'good' }
  if (verdict.cross !== undefined) return { text: 'no*', tone: 'warn' }
  const isPlain = have === '' || have === 'no'
  return verdict.permanent
    ? { text: isPlain ? 'NO' : `NO ${have}`, tone: 'bad' }
    : { text: isPlain ? 'no' : `no ${have}`, tone: 'warn' }
}

/** Drops a unit that the row label already has: `16` next to `>= 32 GiB`. */
function withoutUnit(amount: string, want: string): string {
  const [, number, unit] = /^(<?=?[\d.]+) ([KMGT]?i?B)$/.exec(amount) ?? []
  return number !== undefined && unit !== undefined && want.endsWith(` ${unit}`) ? number : amount
}
