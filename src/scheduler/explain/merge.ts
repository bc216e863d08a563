/** Merges the coordinator's `mesh why` result with the relays' responses, and lists relays that did not respond. */
import { formatTruncatedList } from '../../base/units.ts'
import {
  EXPLAINED_NODES_MAX,
  type RequirementVerdict,
  type JobWaitExplanation,
  type NodeGroupVerdicts,
  type NodeMatchVerdicts,
  type SubtreeWaitExplanation,
} from '../../wire/api/api.ts'
import { OWN_USER_ONLY_LABEL } from '../match/sandbox-hints.ts'
import { describeClosestNode, shownRequirements } from './closest.ts'
import { suggestFixes, fixText, OPEN_HOST, type FixContext } from './fixes.ts'
import { groupNodesByMismatch, mismatchScoreOf, mergeGroups } from './groups.ts'

/** The context that `completeWaitExplanation` needs in addition to the node rows. */
export interface WaitExplanationContext extends Pick<FixContext, 'step' | 'away'> {
  readonly onlyNode: string | undefined
}

/** Merges the relays' responses into `why`. A relay's own row comes from its response and must not be in `why`. */
export function mergeRelayExplanations(
  why: JobWaitExplanation,
  subtrees: readonly SubtreeWaitExplanation[],
  unknown: readonly string[],
  completion: WaitExplanationContext,
): JobWaitExplanation {
  const { onlyNode } = completion
  const below = subtrees.flatMap((subtree) =>
    subtree.nodes
      .filter(({ node }) => onlyNode === undefined || node === onlyNode)
      .map((node): NodeMatchVerdicts => ({ ...node, by: node.by ?? subtree.by })),
  )
  const groups = mergeGroups([
    ...(why.groups ?? []),
    ...subtrees.flatMap((subtree) => subtree.groups),
  ])
  const allUnknown = [...unknown, ...subtrees.flatMap((subtree) => subtree.unknown)]
  return completeWaitExplanation(
    {
      ...why,
      ...judgedAnew(why, subtrees, allUnknown),
      nodes: [...why.nodes, ...below],
      groups,
      nodeCount: (why.nodeCount ?? why.nodes.length) + sumOf(subtrees),
      parts: [
        ...(why.parts ?? []),
        ...subtrees.map(({ by, asOf, count }) => ({ by, asOf, count })),
      ],
      unknown: allUnknown,
    },
    completion,
  )
}

/** Revises the wait reason using the relays' responses, since a matching node may exist in a subtree. */
function judgedAnew(
  why: JobWaitExplanation,
  subtrees: readonly SubtreeWaitExplanation[],
  unknown: readonly string[],
): Partial<Pick<JobWaitExplanation, 'class' | 'summary'>> {
  const canAny = [...(why.groups ?? []), ...subtrees.flatMap(({ groups }) => groups)].some(
    ({ verdicts }) => mayMatch(verdicts),
  )
  if (['busy', 'away', 'subtree'].includes(why.class ?? '') && !canAny && unknown.length === 0)
    return {
      class: 'unsatisfiable',
      summary: `${why.name} waits: no node matches its requirements`,
    }
  if (why.class !== 'unsatisfiable') return {}
  const matching = subtrees.filter(({ groups }) =>
    groups.some(({ verdicts }) => mayMatch(verdicts)),
  )
  const names = formatTruncatedList(matching.map(({ by }) => by))
  if (matching.some(({ groups }) => groups.some(isThere)))
    return { class: 'busy', summary: `${why.name} waits: the nodes that match are below ${names}` }
  if (matching.length > 0)
    return {
      class: 'away',
      summary: `${why.name} waits: waiting, not failed: the nodes that match are below ${names}, and offline`,
    }
  if (unknown.length === 0) return {}
  return {
    class: 'subtree',
    summary: `${why.name} waits: no node that has answered matches its requirements; what those below ${formatTruncatedList(unknown)} have is not known`,
  }
}

const mayMatch = (verdicts: readonly RequirementVerdict[]): boolean =>
  verdicts.every(({ ok, permanent }) => ok || !permanent)

const isThere = ({ verdicts }: NodeGroupVerdicts): boolean =>
  mayMatch(verdicts) && verdicts.some(({ requirement, ok }) => requirement === 'state' && ok)

/** Merges a relay's own response with those of its child relays. */
export function mergeSubtreeExplanations(
  own: SubtreeWaitExplanation,
  below: readonly SubtreeWaitExplanation[],
  unknown: readonly string[],
): SubtreeWaitExplanation {
  return {
    ...own,
    nodes: [
      ...own.nodes,
      ...below.flatMap((subtree) =>
        subtree.nodes.map((node): NodeMatchVerdicts => ({ ...node, by: node.by ?? subtree.by })),
      ),
    ]
      .toSorted((a, b) => mismatchScoreOf(a.verdicts) - mismatchScoreOf(b.verdicts))
      .slice(0, EXPLAINED_NODES_MAX),
    groups: mergeGroups([...own.groups, ...below.flatMap((subtree) => subtree.groups)]),
    count: own.count + sumOf(below),
    unknown: [...own.unknown, ...unknown, ...below.flatMap((subtree) => subtree.unknown)],
  }
}

const sumOf = (subtrees: readonly SubtreeWaitExplanation[]): number =>
  subtrees.reduce((sum, { count }) => sum + count, 0)

/** Fills in the fields derived from the node rows: requirements to show, closest node and suggested fixes. */
export function completeWaitExplanation(
  why: JobWaitExplanation,
  { step, away }: WaitExplanationContext,
): JobWaitExplanation {
  const groups = why.groups ?? groupNodesByMismatch(why.nodes)
  const canCross = step.derivation.hosts.length === 0
  const context = { step, groups, away, hasOthersAhead: (why.position?.n ?? 1) > 1 }
  const advice = suggestFixes({ ...context, class: why.class })
  if (why.class === 'inputs' && isHopeless(why, groups))
    advice.push(...suggestFixes({ ...context, class: 'unsatisfiable' }))
  const hasClosedHost = [...groups, ...why.nodes].some(({ verdicts }) =>
    verdicts.some(({ have }) => have === OWN_USER_ONLY_LABEL),
  )
  if (why.state === 'waiting' && hasClosedHost && !advice.includes(OPEN_HOST))
    advice.push(OPEN_HOST)
  const closest = isHopeless(why, groups) ? describeClosestNode(why.nodes, groups) : undefined
  const systems = new Set(
    canCross && closest !== undefined
      ? groups.flatMap(({ verdicts }) => verdicts.flatMap(({ cross }) => cross ?? []))
      : [],
  )
  return {
    ...why,
    nodes: why.nodes
      .toSorted((a, b) => mismatchScoreOf(a.verdicts) - mismatchScoreOf(b.verdicts))
      .slice(0, EXPLAINED_NODES_MAX),
    groups,
    rows: shownRequirements(groups),
    notes: [...systems].map(
      (system) => `would match with a cross build: this derivation has no when.host = "${system}"`,
    ),
    closest: closest ?? null,
    fixes: advice.map(fixText),
    advice,
  }
}

/** Whether no node could run the step, even once it is unblocked. */
function isHopeless(
  { class: reason, unknown }: JobWaitExplanation,
  groups: readonly NodeGroupVerdicts[],
): boolean {
  if (reason === 'unsatisfiable' || reason === 'rebind') return true
  if (reason !== 'inputs' && reason !== 'held') return false
  const isKnown = unknown.length === 0 && groups.length > 0
  return isKnown && groups.every(({ verdicts }) => !mayMatch(verdicts))
}
