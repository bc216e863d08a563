/** Selects the requirements that `mesh why` shows, and finds the node closest to matching. */
import type {
  RequirementVerdict,
  NodeGroupVerdicts,
  NodeMatchVerdicts,
} from '../../wire/api/api.ts'
import { mismatchScoreOf } from './groups.ts'

/** Whether the verdict is for an implicit requirement that the node meets. Such rows are hidden. */
function isUsual({ requirement, want, ok, permanent }: RequirementVerdict): boolean {
  if (requirement.startsWith('tool ')) return ok
  switch (requirement) {
    case 'isolation':
    case 'userland':
    case 'inputs':
    case 'not failed here':
    case 'not refused here':
      return ok
    case 'cpus':
      // Hide the default CPU requirement: the `state` row already shows that a node is busy.
      return want === '>= 1' && (ok || !permanent)
    default:
      return false
  }
}

/** Returns the names of the requirements to show as rows, with `state` last. */
export function shownRequirements(
  groups: readonly { readonly verdicts: readonly RequirementVerdict[] }[],
): string[] {
  const shown = new Set<string>()
  for (const { verdicts } of groups)
    for (const verdict of verdicts)
      if (verdict.requirement !== 'state' && !isUsual(verdict)) shown.add(verdict.requirement)
  return [...shown, 'state']
}

/**
 * Describes the closest node, e.g. `arm-1 fails 1 of 4 (memory 32 GiB asked, 16 GiB total)…`. Returns undefined if some
 * node has no permanent mismatch.
 */
export function describeClosestNode(
  nodes: readonly NodeMatchVerdicts[],
  groups: readonly NodeGroupVerdicts[],
): string | undefined {
  const rows: readonly {
    readonly title: string
    readonly verdicts: readonly RequirementVerdict[]
  }[] =
    nodes.length > 0 && nodes.length >= countOf(groups)
      ? nodes.map((node) => ({ title: node.node, verdicts: node.verdicts }))
      : groups.map((group) => ({
          title: group.count === 1 ? group.title : (group.nodes[0] ?? group.title),
          verdicts: group.verdicts,
        }))
  let closest: (typeof rows)[number] | undefined
  for (const row of rows)
    if (closest === undefined || mismatchScoreOf(row.verdicts) < mismatchScoreOf(closest.verdicts))
      closest = row
  if (closest === undefined) return undefined
  const failing = closest.verdicts.filter(({ ok, permanent }) => !ok && permanent)
  if (failing.length === 0) return undefined
  const shown = shownRequirements(rows)
  const reasons = failing.map((verdict) => lackText(verdict))
  return `${closest.title} fails ${failing.length} of ${shown.length} (${reasons.join('; ')}). This cannot change by waiting.`
}

const countOf = (groups: readonly NodeGroupVerdicts[]): number =>
  groups.reduce((sum, { count }) => sum + count, 0)

/** Formats a permanent mismatch, e.g. `memory 32 GiB asked, 16 GiB total`. */
function lackText(verdict: RequirementVerdict): string {
  const { requirement, want, have } = verdict
  const asked = want.replace(/^>= /, '')
  switch (requirement) {
    case 'cpus':
    case 'memory':
    case 'disk':
      return `${requirement} ${asked} asked, ${verdict.brief ?? have} total`
    default:
      return requirement.startsWith('feature ') || requirement.startsWith('tool ')
        ? `${requirement}: ${have === 'no' ? 'not there' : have}`
        : `${requirement} ${asked} asked, ${have} there`
  }
}
