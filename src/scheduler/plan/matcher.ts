/**
 * Matches waiting jobs to nodes incrementally: a node that gained capacity is checked against the waiting classes, and
 * a class with a new first job against the nodes.
 *
 * **Invariant:** after `plan`, no class's first job could start on a free node, unless it was deliberately deferred. A
 * periodic sweep rechecks everything in case a change was not marked.
 */
import { compareQueueItems, type QueueItem, type JobClass } from '../queue/classes.ts'
import type { SchedulerContext } from '../state/ledger.ts'
import type { ChangeReconciler } from './change-reconciler.ts'
import type { Reservations } from './reservations.ts'
import type { NodePlacementIndex } from '../nodes/profiles.ts'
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

interface Parts {
  readonly settling: ChangeReconciler
  readonly reservations: Reservations
  readonly profiles: NodePlacementIndex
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
  readonly #ledger: SchedulerContext
  readonly #parts: Parts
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

  constructor(ledger: SchedulerContext, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** Applies pending node changes and activates the job classes that they affect. */
  settle(): void {
    this.#parts.settling.settle()
    this.#parts.forecast.forget()
    this.#parts.reservations.settle()
    for (const [node, hasGrown] of this.#parts.profiles.takeNews()) {
      const seat = this.#parts.profiles.seatOf(node)
      const reservation = this.#parts.reservations.at(node)
      if (reservation !== undefined) this.#parts.queues.activate(reservation.home, 'fresh')
      if (seat === undefined || !acceptsLeases(node)) this.#gone(node)
      else if (hasGrown) this.#wake(seat)
    }
  }

  /** Rechecks the jobs that waited for a now unavailable node, and the classes that avoid some nodes. */
  #gone(node: NodeEntry): void {
    const { queues, forecast } = this.#parts
    for (const item of forecast.promisedTo(node)) {
      queues.putBack(item)
      queues.activate(item.home, 'fresh')
    }
    for (const home of queues.all) if (home.avoid.size > 0) queues.activate(home, 'fresh')
  }

  #wake(seat: IndexedNode): void {
    const { queues, placement } = this.#parts
    this.#woken.push(seat)
    this.#news.delete(seat.node)
    this.#news.set(seat.node, this.#ledger.moment.nowMs + LOOKUP_GRACE_MS)
    for (const home of queues.all) {
      this.visitCount += 1
      if (!this.#mayTake(seat, home)) continue
      // A requeued job must consider all nodes, since it may have declined one that is still free.
      let isFresh = this.#woken.length > WOKEN_MAX
      for (const [item, why] of home.aside) {
        if (!placement.isBetter(item, why, seat)) continue
        queues.putBack(item)
        isFresh = true
      }
      queues.activate(home, isFresh ? 'fresh' : 'woken')
    }
  }

  /** Cheap prefilter for whether the node could run the class. May give false positives, never false negatives. */
  #mayTake(seat: IndexedNode, home: JobClass): boolean {
    const { requirement } = home
    if (!this.#parts.profiles.fitOf(requirement, seat).isNow) return false
    if (seat.node.bundle !== undefined)
      return bestRelayOfferFor(requirement, seat, 'now') !== undefined
    const need = requiredResourcesOf(requirement)
    if (seat.free !== undefined && fitsCapacity(seat.free, need)) return true
    if (seat.later !== undefined && fitsCapacity(seat.later, need)) return true
    return this.#parts.reservations.has(seat.node)
  }

  /** Grants a lease to every job that can start. */
  plan(): void {
    const { state } = this.#ledger
    const { queues, placement } = this.#parts
    if (state.openJobs.size === 0) queues.clear()
    this.#parts.scores.forget()
    this.settle()
    this.#resume()
    for (let item = this.#next(); item !== undefined; item = this.#next()) {
      const choice = placement.choose(item)
      switch (choice.kind) {
        case 'none':
          queues.block(item.home)
          break
        case 'aside':
          queues.setAside(item, choice.why)
          break
        case 'start':
          if (this.#postpones(item, choice.node)) break
          this.#start(item, choice)
          this.settle()
          break
      }
    }
    this.#woken = []
    for (const [node, untilMs] of this.#news) {
      if (untilMs > this.#ledger.moment.nowMs) break
      this.#news.delete(node)
    }
  }

  /** Reactivates postponed classes once a cache lookup ends or their wait times out. */
  #resume(): void {
    const { moment } = this.#ledger
    const { lookups, queues } = this.#parts
    if (lookups.endCount === this.#lookupEnds && moment.nowMs < this.#postponedUntilMs) return
    this.#lookupEnds = lookups.endCount
    for (const home of this.#postponed) if (!home.isEmpty) queues.activate(home, 'fresh')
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
    const { moment } = this.#ledger
    const { lookups, queues } = this.#parts
    const lookedUpMs = lookups.waitedForBy(item)
    if (lookedUpMs === undefined || item.job.slot !== undefined) return false
    item.postponedUntilMs ??= moment.nowMs + LOOKUP_GRACE_MS
    const untilMs = Math.max(item.postponedUntilMs, this.#news.get(node) ?? 0)
    if (moment.nowMs >= untilMs) return false
    this.#postponed.add(item.home)
    this.#postponedUntilMs = Math.min(this.#postponedUntilMs, lookedUpMs, untilMs)
    queues.block(item.home)
    return true
  }

  /** Returns the highest-ranked job among the classes that may be able to start. */
  #next(): QueueItem | undefined {
    const { queues } = this.#parts
    let best: QueueItem | undefined
    for (const home of queues.active) {
      this.visitCount += 1
      const isWorthIt =
        home.state === 'fresh' || this.#woken.some((seat) => this.#mayTake(seat, home))
      const item = isWorthIt ? queues.first(home) : undefined
      if (item === undefined) queues.block(home)
      else if (best === undefined || compareQueueItems(item, best, this.#parts.scores.score) < 0)
        best = item
    }
    return best
  }

  #start(
    item: QueueItem,
    { node, environment }: Extract<PlacementChoice, { kind: 'start' }>,
  ): void {
    const { job, home } = item
    const { queues, reach, refusals, reservations } = this.#parts
    if (refusals.hasNew(job, node.peerId)) {
      refusals.mark(job)
      queues.put(job)
      return
    }
    if (reach.obstacle(job, node, environment) !== undefined) {
      reach.cut(job, node.peerId)
      for (const step of job.waiters) this.#ledger.show(step)
      return
    }
    queues.starts(item)
    queues.remove(job)
    const seat = this.#parts.profiles.seatOf(node)
    if (seat !== undefined)
      reservations.granted(seat, requiredResourcesOf(home.requirement), job, item.user)
    this.#parts.grants.grant(job, node, home.requirement, environment)
    reservations.classGone(home)
    this.#parts.scores.forget()
  }

  /** Re-indexes all nodes and reactivates all classes. */
  sweep(): void {
    const { nodes } = this.#ledger
    const { profiles, queues, reservations } = this.#parts
    for (const node of nodes.values()) profiles.update(node)
    profiles.sweep()
    reservations.sweep()
    for (const home of queues.all) queues.activate(home, 'fresh')
  }
}
