/**
 * Matches waiting jobs to nodes incrementally: a node that gained capacity is checked against the waiting classes, and
 * a class with a new first job against the nodes.
 *
 * **Invariant:** after `plan`, no class's first job could start on a free node, unless it was deliberately deferred. A
 * periodic sweep rechecks everything in case a change was not marked.
 */
import { IndexedHeap, type HeapMember } from '../../base/indexed-heap.ts'
import { compareQueueItems, type QueueItem, type JobClass } from '../queue/classes.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { ChangeReconciler } from './change-reconciler.ts'
import type { Reservations } from './reservations.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { FairShareScoreCache } from '../queue/scores.ts'
import type { LeaseGranter } from '../work/grants.ts'
import { fitsCapacity, type CapacityForecast } from '../queue/forecast.ts'
import type { Placement, PlacementChoice } from './placement.ts'
import { LOOKUP_GRACE_MS, type PendingCacheLookups } from '../queue/lookups.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import type { JobRefusalTracker } from '../nodes/refusals.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { bestRelayOfferFor } from '../nodes/offers.ts'
import { acceptsLeases, requiredResourcesOf, type IndexedNode } from '../nodes/kinds.ts'

/** Maximum number of changed nodes checked individually; beyond that, classes are checked against all nodes. */
const WOKEN_MAX = 16

interface Deps {
  readonly reconciler: ChangeReconciler
  readonly reservations: Reservations
  readonly placementIndex: NodePlacementIndex
  readonly queues: JobClassQueues
  readonly scores: FairShareScoreCache
  readonly grants: LeaseGranter
  readonly forecast: CapacityForecast
  readonly placement: Placement
  readonly lookups: PendingCacheLookups
  readonly reach: InputReachability
  readonly refusals: JobRefusalTracker
}

export class Matcher {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Nodes that may now accept jobs that they could not before. */
  #woken: IndexedNode[] = []
  /** Nodes that just gained capacity, each with the time until which it may wait for jobs still in a cache lookup. */
  readonly #news = new Map<NodeEntry, number>()
  /** Classes postponed because a higher-ranked job is about to be queued. */
  readonly #postponed = new Set<JobClass>()
  #postponedUntilMs = Number.POSITIVE_INFINITY
  #lookupEnds = 0
  /** Number of class checks so far. Tests use it to measure cost. */
  visitCount = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Applies pending node changes and activates the job classes that they affect. */
  settle(): void {
    this.#deps.reconciler.settle()
    this.#deps.forecast.forget()
    this.#deps.reservations.settle()
    for (const [node, hasGrown] of this.#deps.placementIndex.takeNews()) {
      const indexedNode = this.#deps.placementIndex.seatOf(node)
      const reservation = this.#deps.reservations.at(node)
      if (reservation !== undefined) this.#deps.queues.activate(reservation.jobClass, 'fresh')
      if (indexedNode === undefined || !acceptsLeases(node)) this.#gone(node)
      else if (hasGrown) this.#wake(indexedNode)
    }
  }

  /** Rechecks the jobs that waited for a now unavailable node, and the classes that avoid some nodes. */
  #gone(node: NodeEntry): void {
    const { queues, forecast } = this.#deps
    for (const item of forecast.promisedTo(node)) {
      queues.putBack(item)
      queues.activate(item.jobClass, 'fresh')
    }
    for (const jobClass of queues.all)
      if (jobClass.avoid.size > 0) queues.activate(jobClass, 'fresh')
  }

  #wake(indexedNode: IndexedNode): void {
    const { queues, placement } = this.#deps
    this.#woken.push(indexedNode)
    this.#news.delete(indexedNode.node)
    this.#news.set(indexedNode.node, this.#context.eventTime.nowMs + LOOKUP_GRACE_MS)
    for (const jobClass of queues.all) {
      this.visitCount += 1
      if (!this.#mayTake(indexedNode, jobClass)) continue
      // A requeued job must consider all nodes, since it may have declined one that is still free.
      let isFresh = this.#woken.length > WOKEN_MAX
      for (const [item, why] of jobClass.aside) {
        if (!placement.isBetter(item, why, indexedNode)) continue
        queues.putBack(item)
        isFresh = true
      }
      queues.activate(jobClass, isFresh ? 'fresh' : 'woken')
    }
  }

  /** Cheap prefilter for whether the node could run the class. May give false positives, never false negatives. */
  #mayTake(indexedNode: IndexedNode, jobClass: JobClass): boolean {
    const { requirement } = jobClass
    if (!this.#deps.placementIndex.fitOf(requirement, indexedNode).isNow) return false
    if (indexedNode.node.bundle !== undefined)
      return bestRelayOfferFor(requirement, indexedNode, 'now') !== undefined
    const need = requiredResourcesOf(requirement)
    if (indexedNode.free !== undefined && fitsCapacity(indexedNode.free, need)) return true
    if (indexedNode.later !== undefined && fitsCapacity(indexedNode.later, need)) return true
    return this.#deps.reservations.has(indexedNode.node)
  }

  /** Grants a lease to every job that can start. */
  plan(): void {
    const { state } = this.#context
    const { queues } = this.#deps
    if (state.openJobs.size === 0) queues.clear()
    this.#deps.scores.forget()
    this.settle()
    this.#resume()
    while (queues.active.size > 0) this.#startNext()
    this.#woken = []
    for (const [node, untilMs] of this.#news) {
      if (untilMs > this.#context.eventTime.nowMs) break
      this.#news.delete(node)
    }
  }

  /** Reactivates postponed classes once a cache lookup ends or their wait times out. */
  #resume(): void {
    const { eventTime } = this.#context
    const { lookups, queues } = this.#deps
    if (lookups.endCount === this.#lookupEnds && eventTime.nowMs < this.#postponedUntilMs) return
    this.#lookupEnds = lookups.endCount
    for (const jobClass of this.#postponed)
      if (!jobClass.isEmpty) queues.activate(jobClass, 'fresh')
    this.#postponed.clear()
    this.#postponedUntilMs = Number.POSITIVE_INFINITY
  }

  get nextDeadlineMs(): number {
    return this.#postponedUntilMs
  }

  /**
   * Postpones the class if a higher-ranked job is still in its cache lookup, and returns whether it did. The grace
   * period applies once per job, and again when the node has just gained capacity.
   */
  #postpones(item: QueueItem, node: NodeEntry): boolean {
    const { eventTime } = this.#context
    const { lookups, queues } = this.#deps
    const lookedUpMs = lookups.waitedForBy(item)
    if (lookedUpMs === undefined || item.job.slot !== undefined) return false
    item.postponedUntilMs ??= eventTime.nowMs + LOOKUP_GRACE_MS
    const untilMs = Math.max(item.postponedUntilMs, this.#news.get(node) ?? 0)
    if (eventTime.nowMs >= untilMs) return false
    this.#postponed.add(item.jobClass)
    this.#postponedUntilMs = Math.min(this.#postponedUntilMs, lookedUpMs, untilMs)
    queues.block(item.jobClass)
    return true
  }

  /** Tries the first jobs of the active classes in the order of their rank. It ends at a start, which changes that order. */
  #startNext(): void {
    const { queues, placement, scores } = this.#deps
    const firsts = new IndexedHeap<HeapMember & { readonly item: QueueItem }>((a, b) =>
      compareQueueItems(a.item, b.item, scores.score),
    )
    const consider = (jobClass: JobClass): void => {
      this.visitCount += 1
      const isWorthIt =
        jobClass.state === 'fresh' ||
        this.#woken.some((indexedNode) => this.#mayTake(indexedNode, jobClass))
      const item = isWorthIt ? queues.first(jobClass) : undefined
      if (item === undefined) queues.block(jobClass)
      else firsts.add({ item, heapAt: -1 })
    }
    for (const jobClass of queues.active) consider(jobClass)
    for (let next = firsts.first; next !== undefined; next = firsts.first) {
      firsts.remove(next)
      const { item } = next
      const choice = placement.choose(item)
      switch (choice.kind) {
        case 'none':
          queues.block(item.jobClass)
          break
        case 'aside':
          queues.setAside(item, choice.why)
          consider(item.jobClass)
          break
        case 'start':
          if (this.#postpones(item, choice.node)) break
          this.#start(item, choice)
          this.settle()
          return
      }
    }
  }

  #start(
    item: QueueItem,
    { node, environment }: Extract<PlacementChoice, { kind: 'start' }>,
  ): void {
    const { job, jobClass } = item
    const { queues, reach, refusals, reservations } = this.#deps
    if (refusals.hasNew(job, node.peerId)) {
      refusals.mark(job)
      queues.put(job)
      return
    }
    if (reach.obstacle(job, node, environment) !== undefined) {
      reach.cut(job, node.peerId)
      for (const step of job.waiters) this.#context.show(step)
      return
    }
    queues.starts(item)
    queues.remove(job)
    const indexedNode = this.#deps.placementIndex.seatOf(node)
    if (indexedNode !== undefined)
      reservations.granted(indexedNode, requiredResourcesOf(jobClass.requirement), job, item.user)
    this.#deps.grants.grant(job, node, jobClass.requirement, environment)
    reservations.classGone(jobClass)
    this.#deps.scores.forget()
  }

  /** Re-indexes all nodes, and reserves some for starving jobs. */
  sweep(): void {
    const { placementIndex, reservations } = this.#deps
    let hasGrown = false
    for (const node of this.#context.nodes.values())
      if (placementIndex.update(node)) hasGrown = true
    placementIndex.sweep()
    reservations.sweep()
    if (hasGrown) this.reconsider()
  }

  /** Reactivates all classes. */
  reconsider(): void {
    const { queues } = this.#deps
    for (const jobClass of queues.all) queues.activate(jobClass, 'fresh')
  }
}
