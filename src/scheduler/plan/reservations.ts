/**
 * Reserves nodes for large jobs that smaller ones would otherwise starve: one node per class, the one expected to have
 * enough capacity soonest. Other jobs may backfill it if they should finish in time (placement.ts).
 */
import type { QueueItem, JobClass } from '../queue/classes.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { FairShareScoreCache } from '../queue/scores.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { CapacityForecast } from '../queue/forecast.ts'
import { priorityOf, type Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import {
  acceptsLeases,
  requiredResourcesOf,
  type LastGrant,
  type NodeProfile,
  type IndexedNode,
} from '../nodes/kinds.ts'
import type { ResourceAmounts } from '../nodes/capacity-index.ts'

/** How long a class's first job waits before a node is reserved for it. */
export const RESERVE_AFTER_MS = 30_000
/** Fraction of the nodes that may be reserved; at least one and at most RESERVATIONS_MAX. */
const RESERVED_FRACTION = 0.1
export const RESERVATIONS_MAX = 64
/** A reservation is dropped if its node is still not free this long after the expected time. */
const OVERDUE_MS = 600_000
/** Number of candidates per node kind taken from each of the capacity index and the end-time heap. */
const LOOKED_AT = 16

export interface Reservation {
  readonly jobClass: JobClass
  readonly node: NodeEntry
  /** When the node is expected to have enough free capacity. */
  readonly atMs: number
}

interface Deps {
  readonly queues: JobClassQueues
  readonly scores: FairShareScoreCache
  readonly placementIndex: NodePlacementIndex
  readonly forecast: CapacityForecast
}

export class Reservations {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #byClass = new Map<JobClass, Reservation>()
  readonly #byNode = new Map<NodeEntry, Reservation>()

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get all(): IterableIterator<Reservation> {
    return this.#byClass.values()
  }
  get count(): number {
    return this.#byClass.size
  }

  has(node: NodeEntry): boolean {
    return this.#byNode.has(node)
  }
  of(jobClass: JobClass): Reservation | undefined {
    return this.#byClass.get(jobClass)
  }
  at(node: NodeEntry): Reservation | undefined {
    return this.#byNode.get(node)
  }

  /** Releases the class's reservation, once its first job has started or it is empty. */
  classGone(jobClass: JobClass): void {
    const reservation = this.#byClass.get(jobClass)
    if (reservation === undefined) return
    this.#byClass.delete(jobClass)
    this.#byNode.delete(reservation.node)
    reservation.node.keptRoom = undefined
    this.#context.marks.room.add(reservation.node)
  }

  /** Releases the nodes reserved for job classes that are now empty. */
  settle(): void {
    for (const jobClass of this.#byClass.keys()) if (jobClass.isEmpty) this.classGone(jobClass)
  }

  /** Records a grant, so that a larger waiting job can later detect that it was passed over. */
  granted(indexedNode: IndexedNode, room: ResourceAmounts, job: Job, user: string): void {
    let priority = 0
    for (const step of job.waiters) priority = Math.max(priority, priorityOf(step))
    const { nowMs } = this.#context.eventTime
    const { cpus, memoryBytes, diskBytes } = room
    indexedNode.kind.profile.lastGrant = {
      cpus,
      memoryBytes,
      diskBytes,
      atMs: nowMs,
      user,
      priority,
    }
  }

  /** Drops useless reservations, and reserves nodes for starving jobs. */
  sweep(): void {
    const { nowMs } = this.#context.eventTime
    for (const { jobClass, node, atMs } of [...this.#byClass.values()])
      if (!this.#mayEverTake(jobClass, node) || nowMs > atMs + OVERDUE_MS) this.classGone(jobClass)
    const countMax = this.#countMax
    for (const jobClass of this.#deps.queues.all) {
      if (this.#byClass.has(jobClass)) continue
      if (this.#byClass.size >= countMax) return
      const first = jobClass.first(this.#deps.scores.score)
      if (first !== undefined && this.#isPassedOver(first)) this.#reserve(jobClass)
    }
  }

  get #countMax(): number {
    let nodeCount = 0
    for (const { node } of this.#deps.placementIndex.seats) if (acceptsLeases(node)) nodeCount += 1
    return Math.min(RESERVATIONS_MAX, Math.max(1, Math.floor(nodeCount * RESERVED_FRACTION)))
  }

  #mayEverTake({ requirement, cut }: JobClass, node: NodeEntry): boolean {
    const indexedNode = this.#deps.placementIndex.seatOf(node)
    if (indexedNode === undefined || !acceptsLeases(node) || cut.has(node.peerId)) return false
    const need = requiredResourcesOf(requirement)
    return (
      this.#deps.placementIndex.fitOf(requirement, indexedNode).isNow &&
      node.capacity.cpus >= need.cpus &&
      node.capacity.memoryBytes >= need.memoryBytes &&
      node.capacity.diskBytes >= need.diskBytes
    )
  }

  /** Whether a smaller job that does not outrank this one has started on a node that this one could use. */
  #isPassedOver(item: QueueItem): boolean {
    const { job, jobClass } = item
    if (this.#context.eventTime.nowMs - job.waitingSinceMs < RESERVE_AFTER_MS) return false
    const { placementIndex } = this.#deps
    for (const profile of placementIndex.all) {
      const { lastGrant } = profile
      if (lastGrant === undefined || lastGrant.atMs <= job.waitingSinceMs) continue
      if (!isSmaller(lastGrant, requiredResourcesOf(jobClass.requirement))) continue
      if (placementIndex.fitOfProfile(jobClass.requirement, profile)?.isNow !== true) continue
      if (this.#isDue(item, lastGrant)) return true
    }
    return false
  }

  /** Whether the job ranks at least as high as the job of the `other` grant, by both fair share and priority. */
  #isDue({ job, user }: QueueItem, other: LastGrant): boolean {
    const { score } = this.#deps.scores
    if (user !== other.user && score(user) > score(other.user)) return false
    for (const step of job.waiters) if (priorityOf(step) >= other.priority) return true
    return false
  }

  /** Reserves the node expected to be free soonest or, without estimates, the least loaded. */
  #reserve(jobClass: JobClass): void {
    let best: { indexedNode: IndexedNode; atMs: number; share: number } | undefined
    for (const profile of this.#deps.placementIndex.all) {
      for (const indexedNode of this.#seatsOf(profile, jobClass)) {
        if (this.#byNode.has(indexedNode.node) || !this.#mayEverTake(jobClass, indexedNode.node))
          continue
        const need = requiredResourcesOf(jobClass.requirement)
        const atMs = this.#deps.forecast.guessReadyMs(indexedNode.node, need)
        const share = (indexedNode.free?.cpus ?? 0) / Math.max(1, indexedNode.capacity.cpus)
        if (best === undefined || atMs < best.atMs || (atMs === best.atMs && share > best.share))
          best = { indexedNode, atMs, share }
      }
    }
    if (best === undefined) return
    const { node } = best.indexedNode
    const { nowMs } = this.#context.eventTime
    const atMs = Number.isFinite(best.atMs) ? best.atMs : nowMs
    const reservation = { jobClass, node, atMs }
    this.#byClass.set(jobClass, reservation)
    this.#byNode.set(node, reservation)
    node.keptRoom = requiredResourcesOf(jobClass.requirement)
    this.#deps.placementIndex.update(node)
    this.#deps.queues.activate(jobClass, 'fresh')
  }

  #seatsOf(profile: NodeProfile, { requirement }: JobClass): IndexedNode[] {
    const seats = new Set<IndexedNode>()
    if (this.#deps.placementIndex.fitOfProfile(requirement, profile)?.isNow !== true) return []
    const need = requiredResourcesOf(requirement)
    for (const { capacityIndex, ends } of profile.kinds.values()) {
      for (const indexedNode of capacityIndex.some(need, LOOKED_AT)) seats.add(indexedNode)
      for (const indexedNode of ends.some(LOOKED_AT)) seats.add(indexedNode)
    }
    return [...seats]
  }
}

/** Whether `other` exceeds `room` in at least one resource. */
function isSmaller(room: ResourceAmounts, other: ResourceAmounts): boolean {
  return (
    other.cpus > room.cpus ||
    other.memoryBytes > room.memoryBytes ||
    other.diskBytes > room.diskBytes
  )
}
