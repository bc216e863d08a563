/**
 * Caches, per job class, which nodes could run its jobs and which of those are online. Listing many jobs then costs one
 * computation per class.
 */
import { formatTruncatedList } from '../../base/units.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import { describeNodeMismatch, mayEverStart } from '../match/match.ts'
import { jobClassIdOf } from '../match/requirement-wire.ts'
import type { WaitReason } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'
import type { WaitReasonKind } from '../../wire/api/api.ts'

/** What the closest node lacks, for a class that no node can ever run. */
type Misfit = ReturnType<typeof describeNodeMismatch>

export type AwayNode = Pick<NodeEntry, 'state' | 'note'> & { readonly name: string }

export interface ClassNodeMatches {
  /** Nodes that match now, or may match once they are online, free or probed. */
  readonly possible: readonly NodeEntry[]
  /** The matching nodes that are connected and ready. */
  readonly present: readonly NodeEntry[]
  /** Number of workers that are offline or not ready, matching or not. */
  readonly awayCount: number
  readonly workerCount: number
  /** Total CPUs of all ready workers. */
  readonly cpuCount: number
  /** The requirements that the closest node fails. Set only if `possible` is empty. */
  readonly misfit: Misfit | undefined
  /** The wait reason if some nodes match but none is ready. */
  readonly absence: WaitReason | undefined
  /** Summary of the node counts, such as `1/35 building, 3/4 offline could build this`. */
  readonly brief: string
  /** The message to show when all ready matching nodes are busy. */
  readonly busyText: string
}

/** Maximum number of cached classes; the cache is cleared when full. */
const CLASSES_MAX = 4_096

export class ClassNodeMatchCache {
  readonly #context: SchedulerContext
  readonly #placementIndex: NodePlacementIndex
  /** The nodes that could ever satisfy each requirement, by requirement key. */
  readonly #possible = new Map<string, Pick<ClassNodeMatches, 'possible' | 'misfit'>>()
  #version = -1
  readonly #views = new Map<string, ClassNodeMatches>()
  #turn = -1
  /** Number of classes evaluated so far. Tests use it to measure cost. */
  judgedCount = 0

  constructor(context: SchedulerContext, placementIndex: NodePlacementIndex) {
    this.#context = context
    this.#placementIndex = placementIndex
  }

  of(requirement: Requirement): ClassNodeMatches {
    // The cache is valid until the next scheduler event.
    if (this.#turn !== this.#context.turn || this.#views.size >= CLASSES_MAX) {
      this.#turn = this.#context.turn
      this.#views.clear()
    }
    const known = this.#views.get(requirement.key)
    if (known !== undefined) return known
    const { possible, misfit } = this.#possibleFor(requirement)
    let awayCount = 0
    let workerCount = 0
    let cpuCount = 0
    for (const node of this.#context.nodes.values()) {
      if (!isWorker(node)) continue
      workerCount += 1
      if (isNodeReady(node)) cpuCount += node.capacity.cpus
      else awayCount += 1
    }
    const present = possible.filter(isNodeReady)
    const counted = { possible, present, awayCount, workerCount }
    const view: ClassNodeMatches = {
      ...counted,
      cpuCount,
      misfit,
      absence:
        possible.length > 0 && present.length === 0
          ? absenceReason(awayNodesOf(requirement, possible))
          : undefined,
      brief: briefOf(counted),
      busyText: busyTextOf(present),
    }
    this.#views.set(requirement.key, view)
    return view
  }

  /** Returns the nodes that could ever satisfy the requirement. Cached until a node's capabilities change. */
  #possibleFor(requirement: Requirement): Pick<ClassNodeMatches, 'possible' | 'misfit'> {
    const { nodes } = this.#context
    const placementIndex = this.#placementIndex
    if (this.#version !== placementIndex.version || this.#possible.size >= CLASSES_MAX) {
      this.#version = placementIndex.version
      this.#possible.clear()
    }
    const known = this.#possible.get(requirement.key)
    if (known !== undefined) return known
    this.judgedCount += 1
    const possible: NodeEntry[] = []
    for (const node of nodes.values()) {
      if (!isWorker(node)) continue
      const indexedNode = placementIndex.seatOf(node)
      // Before the full check, rule the node out with the result cached for nodes with the same environments.
      if (indexedNode !== undefined && !placementIndex.fitOf(requirement, indexedNode).isPossible)
        continue
      if (mayEverStart(requirement, node)) possible.push(node)
    }
    const misfit =
      possible.length === 0 ? describeNodeMismatch(requirement, [...nodes.values()]) : undefined
    const judged = { possible, misfit }
    this.#possible.set(requirement.key, judged)
    return judged
  }
}

/** Whether the node is a worker or a relay for workers. */
export const isWorker = (node: NodeEntry): boolean =>
  node.environments.length > 0 || node.record.roles.includes('worker')

const isNodeReady = (node: NodeEntry): boolean =>
  node.connected && node.state === 'ready' && node.bundle?.isUnavailable !== true

/** Formats a summary such as `1/35 building, 3/4 offline could build this`. */
function briefOf({
  possible,
  present,
  awayCount,
  workerCount,
}: Pick<ClassNodeMatches, 'possible' | 'present' | 'awayCount' | 'workerCount'>): string {
  if (possible.length === 0) return `0/${workerCount} could build this`
  const building = present.filter(({ allocated }) => allocated.cpus > 0).length
  const there = `${building}/${present.length} building`
  if (awayCount === 0) return there
  return `${there}, ${possible.length - present.length}/${awayCount} offline could build this`
}

/** Describes why the nodes have no free capacity. A subtree is named by its relay. */
function busyTextOf(present: readonly NodeEntry[]): string {
  const closed = present.flatMap(({ record, policy, bundle }) =>
    policy?.cpus === 0 && bundle === undefined ? [`${record.name}: ${policy.reason}`] : [],
  )
  if (closed.length > 0 && closed.length === present.length)
    return `no matching node offers CPUs to builds now (${formatTruncatedList(closed)})`
  const full = present.flatMap(({ record, load }) =>
    load?.exhausted === undefined
      ? []
      : [`the ${load.exhausted === 'cpus' ? 'CPUs' : 'memory'} of ${record.name}`],
  )
  if (full.length > 0 && full.length === present.length)
    return `running builds use up ${formatTruncatedList(full)}`
  const subtrees = present.filter(({ bundle }) => bundle !== undefined)
  const nodeCount = present.length - subtrees.length
  const nodes =
    nodeCount === 1 ? 'the 1 matching node is busy' : `all ${nodeCount} matching nodes are busy`
  if (subtrees.length === 0) return nodes
  const below = `there is no free capacity below ${formatTruncatedList(subtrees.map(({ record }) => record.name))}`
  return nodeCount === 0 ? below : `${nodes}, and ${below}`
}

/** Returns the nodes that are not ready. A full worker stands in for its relay. */
export const awayNodesOf = (requirement: Requirement, nodes: readonly NodeEntry[]): AwayNode[] =>
  nodes
    .filter((node) => !isNodeReady(node))
    .map(({ record, state, note, connected, bundle }) => {
      const full = connected ? bundle?.shortages.get(jobClassIdOf(requirement)) : undefined
      return full
        ? { name: full.node, state: 'full', note: full.note }
        : { name: record.name, state, note }
    })

function absenceReason(possible: readonly AwayNode[]): WaitReason {
  const named = possible.map(({ name, state, note }) =>
    // Omit the status note of a node whose connection was lost; it adds nothing to the state.
    state === 'ready'
      ? `${name} (no worker below it takes jobs)`
      : note === '' || state === 'lost'
        ? `${name} (${state})`
        : `${name} (${state}: ${note})`,
  )
  const all = (...states: readonly NodeEntry['state'][]): boolean =>
    possible.every(({ state }) => states.includes(state))
  const which =
    possible.length === 1 ? 'the 1 matching node is' : `all ${possible.length} matching nodes are`
  const list = formatTruncatedList(named)
  const by = (wait: WaitReasonKind, text: string): WaitReason => ({ class: wait, text })
  const noted = formatTruncatedList(possible.map(({ name, note }) => `${name}: ${note}`))
  if (all('draining', 'drained')) return by('drain', `${which} drained: ${noted}`)
  if (all('quarantined')) return by('quarantined', `${which} in quarantine: ${noted}`)
  if (all('sleeping', 'waking')) return by('power', `waiting for power: ${which} off: ${list}`)
  const isSwitched = possible.some(({ state }) => state === 'sleeping' || state === 'waking')
  if (isSwitched) return by('power', `waiting for power: no matching node is on: ${list}`)
  return possible.some(({ state }) => state === 'full')
    ? by('away', `no matching node takes jobs: ${list}`)
    : by('away', `waiting, not failed: no matching node is online: ${list}`)
}
