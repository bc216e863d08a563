/** Finds the waiting job classes, local or at an ancestor, that compete with running attempts for CPUs. */
import { freeCapacityOf, passesAllChecksExcept } from '../match/match.ts'
import type { JobDeferral, QueueItem } from '../queue/classes.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'
import type { ParentLinkState } from '../tree/parent.ts'
import type { CpuClaims } from './claims.ts'
import type { CpuHolder } from './holders.ts'
import type { ParentCpuOffers } from './parent-cpu-offers.ts'
import type { Placement } from './placement.ts'

/** Maximum number of job classes that `dispute` checks; beyond it, the CPUs are assumed to be contested. */
const DISPUTES_MAX = 256
/** Maximum number of classes checked against a node in one pass. */
const CLASSES_PER_NODE = 64

/** A class of waiting jobs, with the nodes that it must not run on. */
export interface ContendingClass {
  readonly requirement: Requirement
  readonly barred?: ReadonlySet<string>
  /** The jobs that wait for a particular node. */
  readonly aside?: ReadonlyMap<QueueItem, JobDeferral>
  /** Whether the class is queued at an ancestor, or was within the last minute. */
  readonly isAbove: boolean
  /** The first job of the class; undefined if the class is queued at an ancestor. */
  readonly first: QueueItem | undefined
}

interface Deps {
  readonly queues: JobClassQueues
  readonly placement: Pick<Placement, 'barredFor'>
  readonly parent: ParentLinkState
  readonly claims: CpuClaims
  readonly parentOffers: ParentCpuOffers
}

export class CpuContenders {
  readonly #deps: Deps

  constructor(deps: Deps) {
    this.#deps = deps
  }

  get exist(): boolean {
    for (const _ of this.#waiting()) return true
    return false
  }

  /** Yields the locally queued classes, then those queued at ancestors. */
  *#waiting(): Generator<ContendingClass> {
    for (const jobClass of this.#deps.queues.all) {
      const { requirement, aside } = jobClass
      yield {
        requirement,
        barred: this.#deps.placement.barredFor(jobClass),
        aside,
        isAbove: false,
        first: this.#deps.queues.first(jobClass),
      }
    }
    for (const requirement of this.#deps.parent.classes.values())
      yield { requirement, isAbove: true, first: undefined }
  }

  /** Whether a waiting job could use the node's free CPUs and need not yield them to the running attempt. */
  dispute(node: NodeEntry, holder: CpuHolder): boolean {
    // An attempt below its minimum CPUs regains them before another job starts.
    if (holder.claim === 'person' || holder.cpus < holder.min) return false
    let left = DISPUTES_MAX
    for (const waits of this.#waiting()) {
      if ((left -= 1) < 0) return true
      const { requirement, barred } = waits
      if (requirement.cpusMin > node.capacity.cpus || this.standsBack(waits, holder)) continue
      if (barred?.has(node.peerId) === true) continue
      if (passesAllChecksExcept('cpus', requirement, node)) return true
    }
    return false
  }

  /** Whether the waiting job class must yield CPUs to the running attempt. */
  standsBack({ first, isAbove }: ContendingClass, { claim, big }: CpuHolder): boolean {
    if (claim === undefined) return false
    // Yield to a user-set CPU count, and to CPU priority from an ancestor, which has already considered its own queue.
    if (claim === 'person' || big === undefined) return true
    // A locally queued class has no next job only if all its jobs are deliberately waiting for other nodes.
    return first === undefined ? !isAbove : this.#deps.claims.standsBack(first, big)
  }

  /** Yields the classes that fit the node's total capacity and lack only free CPUs to start there. */
  *lackingCpus(node: NodeEntry): Generator<ContendingClass> {
    const { cpus } = freeCapacityOf(node)
    let left = CLASSES_PER_NODE
    for (const waits of this.#waiting()) {
      const { requirement, barred, isAbove } = waits
      if (requirement.cpusMin <= cpus || requirement.cpusMin > node.capacity.cpus) continue
      if (barred?.has(node.peerId) === true) continue
      if (waitsElsewhere(waits, node)) continue
      if ((left -= 1) < 0) return
      if (!passesAllChecksExcept('cpus', requirement, node)) continue
      // An ancestor's class may not need CPUs freed here: another node of this subtree may already have capacity.
      if (!isAbove || this.#deps.parentOffers.isWanted(requirement)) yield waits
    }
  }
}

/** Whether all jobs of the class are held for other nodes, so that a CPU of this one would stay unused. */
const waitsElsewhere = ({ first, aside }: ContendingClass, node: NodeEntry): boolean =>
  first === undefined &&
  aside !== undefined &&
  aside.size > 0 &&
  aside.values().every((why) => why.kind === 'held-for' && why.node !== node)
