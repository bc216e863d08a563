/**
 * Groups nodes for `mesh why`. Two nodes share a group if they have the same outcome (pass, temporary failure or
 * permanent failure) for every requirement.
 */
import { formatSize } from '../../base/units.ts'
import {
  EXPLAINED_NODE_GROUPS_MAX,
  type RequirementVerdict,
  type NodeGroupVerdicts,
  type NodeMatchVerdicts,
} from '../../wire/api/api.ts'

/** Maximum number of node names listed per group. */
const NAMES_MAX = 5

/** Groups the nodes, closest match first. Groups beyond EXPLAINED_NODE_GROUPS_MAX are merged into the last one. */
export function groupNodesByMismatch(nodes: readonly NodeMatchVerdicts[]): NodeGroupVerdicts[] {
  const kinds = new Map<string, NodeMatchVerdicts[]>()
  for (const node of nodes) {
    const key = kindOf(node)
    const kind = kinds.get(key)
    if (kind === undefined) kinds.set(key, [node])
    else kind.push(node)
  }
  const sorted = [...kinds.values()].toSorted(
    (a, b) =>
      mismatchScoreOf(a[0]?.verdicts ?? []) - mismatchScoreOf(b[0]?.verdicts ?? []) ||
      b.length - a.length,
  )
  const shown = sorted.slice(0, EXPLAINED_NODE_GROUPS_MAX - 1)
  const rest = sorted.slice(EXPLAINED_NODE_GROUPS_MAX - 1).flat()
  if (rest.length > 0) shown.push(rest)
  const titles = titlesOf(shown)
  return shown.map((kind, at) => ({
    title: titles[at] ?? '',
    count: kind.length,
    nodes: kind.slice(0, NAMES_MAX).map(({ node }) => node),
    ...mergeAll(kind),
  }))
}

/** Scores how far a node is from matching. A permanent failure outweighs all temporary ones. */
export function mismatchScoreOf(verdicts: readonly RequirementVerdict[]): number {
  let lack = 0
  for (const { ok, permanent } of verdicts) if (!ok) lack += permanent ? 1_000 : 1
  return lack
}

/** Combines groups from several responses that have the same title and outcomes. */
export function mergeGroups(groups: readonly NodeGroupVerdicts[]): NodeGroupVerdicts[] {
  const kinds = new Map<string, NodeGroupVerdicts>()
  for (const group of groups) {
    const key = `${group.title} ${kindOf(group)}`
    const before = kinds.get(key)
    kinds.set(
      key,
      before === undefined
        ? group
        : {
            ...before,
            count: before.count + group.count,
            nodes: [...before.nodes, ...group.nodes].slice(0, NAMES_MAX),
            ...mergeAll([before, group]),
          },
    )
  }
  return [...kinds.values()]
    .toSorted(
      (a, b) => mismatchScoreOf(a.verdicts) - mismatchScoreOf(b.verdicts) || b.count - a.count,
    )
    .slice(0, EXPLAINED_NODE_GROUPS_MAX)
}

interface Judged {
  readonly cpus?: NodeMatchVerdicts['cpus']
  readonly verdicts: readonly RequirementVerdict[]
}

const kindOf = ({ verdicts }: Judged): string =>
  verdicts
    .map(
      ({ requirement, ok, permanent, brief = '', cross = '' }) =>
        `${requirement} ${ok ? 'yes' : permanent ? 'NO' : 'no'} ${cross}${
          // Group unavailable nodes by state, ignoring the duration.
          requirement === 'state' && !ok ? (brief.split(' ')[0] ?? '') : ''
        }`,
    )
    .join('\n')

/** Merges several nodes into one column: differing amounts become their maximum, and CPU counts are summed. */
function mergeAll(kind: readonly Judged[]): Required<Pick<NodeGroupVerdicts, 'cpus' | 'verdicts'>> {
  const cpus = { total: 0, busy: 0 }
  for (const one of kind) {
    cpus.total += one.cpus?.total ?? 0
    cpus.busy += one.cpus?.busy ?? 0
  }
  const verdicts = (kind[0]?.verdicts ?? []).map((verdict, at) => {
    const all = kind.flatMap((one) => one.verdicts[at] ?? [])
    const briefs = [...new Set(all.map(({ brief = '' }) => brief))]
    const total = Math.max(0, ...all.map((one) => one.total ?? 0))
    if (verdict.requirement === 'state' && verdict.ok && cpus.busy > 0)
      return { ...verdict, brief: `busy ${cpus.busy}/${cpus.total}` }
    return briefs.length <= 1
      ? verdict
      : {
          ...verdict,
          brief: mergedBrief(verdict, briefs, total),
          ...(total > 0 ? { total } : {}),
        }
  })
  return { cpus, verdicts }
}

function mergedBrief(
  verdict: RequirementVerdict,
  briefs: readonly string[],
  total: number,
): string {
  switch (verdict.requirement) {
    case 'state':
      return briefs[0]?.split(' ')[0] ?? ''
    case 'cpus':
      return verdict.permanent ? `<=${total}` : 'full'
    case 'memory':
    case 'disk':
      return verdict.permanent ? `<=${formatSize(total)}` : 'full'
    default:
      return 'various'
  }
}

/**
 * Titles each group by its common name prefix or architecture if that is unique among groups of several nodes, and
 * otherwise by its first node.
 */
function titlesOf(kinds: readonly (readonly NodeMatchVerdicts[])[]): string[] {
  const several = kinds.map((kind) => (kind.length > 1 ? kind : []))
  const prefixes = several.map((kind) => prefixOf(kind.map(({ node }) => node)))
  const isOwn = (names: readonly (string | undefined)[], at: number): boolean =>
    names[at] !== undefined && names.filter((other) => other === names[at]).length === 1
  const systems = several.map((kind, at) => (isOwn(prefixes, at) ? undefined : systemOf(kind)))
  return kinds.map((kind, at) => {
    const first = kind[0]?.node ?? ''
    if (kind.length === 1) return first
    if (isOwn(prefixes, at)) return `${prefixes[at] ?? ''}*`
    return isOwn(systems, at) ? (systems[at] ?? '') : `${first}…`
  })
}

/** Returns the names' common prefix up to a separator or digit, or undefined if shorter than two characters. */
function prefixOf(names: readonly string[]): string | undefined {
  let prefix = names[0] ?? ''
  for (const name of names) while (!name.startsWith(prefix)) prefix = prefix.slice(0, -1)
  const [cut = ''] = /^.*[^0-9A-Za-z]|^\D*/.exec(prefix) ?? []
  return cut.length >= 2 ? cut : undefined
}

/** Returns the architecture that all nodes of the group share, if any, e.g. `x86_64`. */
function systemOf(kind: readonly NodeMatchVerdicts[]): string | undefined {
  const systems = new Set(
    kind.map(
      ({ verdicts }) => verdicts.find(({ requirement }) => requirement === 'system')?.have ?? '',
    ),
  )
  const [only = ''] = systems
  return systems.size === 1 && only !== '' ? only.split(', ')[0]?.split('-')[0] : undefined
}
