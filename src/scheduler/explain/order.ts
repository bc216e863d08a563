/** Computes queue positions, and explains why placement deliberately delays a job. */
import { plural } from '../../base/units.ts'
import {
  compareQueueItems,
  type JobDeferral,
  type QueueItem,
  type JobClass,
} from '../queue/classes.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { Reservations } from '../plan/reservations.ts'
import type { CpuAllotments } from '../plan/allotments.ts'
import type { FairShareScoreCache } from '../queue/scores.ts'
import type { ClassNodeMatchCache } from './class-node-match-cache.ts'
import type { EndTimeEstimator } from '../nodes/end-time-estimator.ts'
import type { FairShares } from '../queue/shares.ts'
import { canStart } from '../match/match.ts'
import type { Job, Step, WaitReason } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { compareRank } from '../queue/rank.ts'
import { formatRoughDuration } from './duration-text.ts'

/** A job's position among jobs with the same requirement. These span several classes if some jobs avoid a node on which they failed. */
export interface QueuePosition {
  readonly n: number
  readonly of: number
  readonly isFirstOfClass: boolean
  /** A user whose lower-ranked jobs go first because of fair share. */
  readonly outranking: string | undefined
}

/** Job classes by requirement key, cached for one scheduler event. */
interface Alike {
  readonly turn: number
  readonly byRequirement: ReadonlyMap<string, readonly JobClass[]>
}

interface Sorted {
  readonly places: ReadonlyMap<QueueItem, QueuePosition>
  readonly turn: number
  readonly atMs: number
}

/** Queue length above which cached positions may be up to PLACES_OLD_MS stale. */
const LONG_QUEUE = 1_000
const PLACES_OLD_MS = 1_000

interface Deps {
  readonly queues: JobClassQueues
  readonly reservations: Reservations
  readonly allotments: CpuAllotments
  readonly scores: FairShareScoreCache
  readonly matchCache: ClassNodeMatchCache
  readonly shares: FairShares
  readonly ends: EndTimeEstimator
}

export class QueueOrder {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #sorted = new WeakMap<JobClass, Sorted>()
  #alike: Alike | undefined

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /**
   * Returns the job's queue position, or undefined if it is not queued. The first call per class after an event is O(n
   * log n), later calls O(1).
   */
  placeOf(job: Job): QueuePosition | undefined {
    const item = this.#deps.queues.itemOf(job)
    return item === undefined ? undefined : this.#placesOf(item).get(item)
  }

  /** Returns the last job of the class and the number of its jobs, or undefined if the class is empty. */
  lastOf(jobClass: JobClass): { readonly job: Job; readonly count: number } | undefined {
    const [any] = jobClass.all()
    if (any === undefined) return undefined
    let last = any
    let count = 0
    for (const item of this.#placesOf(any).keys())
      if (item.jobClass === jobClass) {
        last = item
        count += 1
      }
    return { job: last.job, count }
  }

  /** Returns why the scheduler deliberately delays the job, or undefined if it only waits for capacity. */
  reasonOf(job: Job, nowMs: number): WaitReason | undefined {
    const item = this.#deps.queues.itemOf(job)
    if (item === undefined) return undefined
    const aside = item.jobClass.aside.get(item)
    if (aside !== undefined) return asideReason(aside, this.#hasBasis(aside), nowMs)
    const place = this.placeOf(job)
    const reservation = this.#deps.reservations.of(item.jobClass)
    if (reservation !== undefined && place?.isFirstOfClass === true) {
      const inMs = this.#deps.ends.isMeasured(reservation.node) ? reservation.atMs - nowMs : 0
      return {
        class: 'reserved',
        text: `${reservation.node.record.name} is reserved for it${inMs > 0 ? `, and expected to have free capacity in about ${formatRoughDuration(inMs)}` : ''}`,
      }
    }
    if (place?.outranking !== undefined) return this.#shareReason(item, place)
    return this.#claimReason(item)
  }

  /** Returns a wait reason if a matching node's free CPUs are reserved for a running job. */
  #claimReason({ jobClass: { requirement, cut, avoid } }: QueueItem): WaitReason | undefined {
    for (const { node, cpus, attempt, claim } of this.#deps.allotments.keptFor()) {
      if (cut.has(node.peerId) || avoid.has(node.peerId) || !canStart(requirement, node)) continue
      const [step] = [...attempt.job.waiters, ...attempt.job.shownBy]
      const { name, id } = step === undefined ? { name: '', id: '' } : nameOf(step)
      const why =
        claim === 'person'
          ? `${step?.slots?.by ?? 'somebody'} set how many it has`
          : 'its request would end later otherwise'
      return {
        class: 'reserved',
        text: `the next ${plural(cpus, 'CPU')} of ${node.record.name} ${cpus === 1 ? 'goes' : 'go'} to ${name} (${id}), which runs there: ${why}`,
      }
    }
    return undefined
  }

  /** Returns when the job's deliberate delay or reservation should end, or undefined if it has neither. */
  promiseOf(job: Job): { readonly atMs: number; readonly hasBasis: boolean } | undefined {
    const item = this.#deps.queues.itemOf(job)
    if (item === undefined) return undefined
    const aside = item.jobClass.aside.get(item)
    if (aside !== undefined)
      return { atMs: Math.min(aside.atMs, aside.untilMs), hasBasis: this.#hasBasis(aside) }
    if (this.placeOf(job)?.isFirstOfClass !== true) return undefined
    const kept = this.#deps.reservations.of(item.jobClass)
    return kept && { atMs: kept.atMs, hasBasis: this.#deps.ends.isMeasured(kept.node) }
  }

  /** Only the time of a reservation may count on jobs without a history. */
  #hasBasis({ kind, node }: JobDeferral): boolean {
    return kind !== 'reserved' || this.#deps.ends.isMeasured(node)
  }

  /** Returns the jobs ahead of `job` in queue order, each with the fraction of its work expected on `nodes`. */
  aheadOf(
    job: Job,
    nodes: ReadonlySet<NodeEntry>,
  ): { readonly job: Job; readonly share: number }[] {
    const item = this.#deps.queues.itemOf(job)
    if (item === undefined) return []
    const { score } = this.#deps.scores
    const ahead: { item: QueueItem; share: number }[] = []
    for (const jobClass of this.#deps.queues.all) {
      const share = jobClass === item.jobClass ? 1 : this.#shareOf(jobClass, nodes)
      if (share === 0) continue
      for (const other of jobClass.all())
        if (other !== item && compareQueueItems(other, item, score) < 0)
          ahead.push({ item: other, share })
    }
    return ahead
      .toSorted((a, b) => compareQueueItems(a.item, b.item, score))
      .map(({ item: other, share }) => ({ job: other.job, share }))
  }

  /** Returns the fraction of the class's ready matching nodes that are in `nodes`. */
  #shareOf({ requirement }: JobClass, nodes: ReadonlySet<NodeEntry>): number {
    const { present } = this.#deps.matchCache.of(requirement)
    if (present.length === 0) return 0
    return present.filter((node) => nodes.has(node)).length / present.length
  }

  #placesOf(item: QueueItem): ReadonlyMap<QueueItem, QueuePosition> {
    const { jobClass } = item
    const { turn, eventTime } = this.#context
    const known = this.#sorted.get(jobClass)
    if (known !== undefined && known.turn === turn) return known.places
    if (
      known !== undefined &&
      known.places.size > LONG_QUEUE &&
      known.places.has(item) &&
      eventTime.nowMs - known.atMs < PLACES_OLD_MS
    )
      return known.places
    const homes = this.#alikeTo(jobClass)
    const places = this.#sort(homes)
    for (const one of homes) this.#sorted.set(one, { places, turn, atMs: eventTime.nowMs })
    return places
  }

  #alikeTo(jobClass: JobClass): readonly JobClass[] {
    const { turn } = this.#context
    if (this.#alike?.turn !== turn)
      this.#alike = {
        turn,
        byRequirement: Map.groupBy(this.#deps.queues.all, ({ requirement }) => requirement.key),
      }
    return this.#alike.byRequirement.get(jobClass.requirement.key) ?? [jobClass]
  }

  #sort(homes: readonly JobClass[]): ReadonlyMap<QueueItem, QueuePosition> {
    const { score } = this.#deps.scores
    const items = homes
      .flatMap((jobClass) => [...jobClass.all()])
      .toSorted((a, b) => compareQueueItems(a, b, score))
    const begun = new Set<JobClass>()
    const places = new Map<QueueItem, QueuePosition>()
    // The lowest-ranked item among users with less recent usage.
    let last: QueueItem | undefined
    let lastOfGroup: QueueItem | undefined
    let groupScore = Number.NEGATIVE_INFINITY
    for (const [at, item] of items.entries()) {
      const own = score(item.user)
      if (own > groupScore) {
        last = later(last, lastOfGroup)
        groupScore = own
      }
      lastOfGroup = later(lastOfGroup, item)
      const outranking =
        last !== undefined && last.user !== item.user && compareRank(last.rank, item.rank) > 0
          ? last.user
          : undefined
      const isFirstOfClass = !begun.has(item.jobClass)
      begun.add(item.jobClass)
      places.set(item, { n: at + 1, of: items.length, isFirstOfClass, outranking })
    }
    return places
  }

  #shareReason(
    { user, jobClass }: QueueItem,
    { n, of, outranking = '' }: QueuePosition,
  ): WaitReason {
    const { shares } = this.#deps
    const total = this.#deps.matchCache.of(jobClass.requirement).cpuCount
    const own = Math.round(shares.runningCpus(user))
    const others = Math.round(shares.runningCpus(outranking))
    const why =
      own > others
        ? `your share is ${own} of ${total} cpus; ${outranking} uses ${others}`
        : `you have recently used more CPU time than ${outranking}, who goes first`
    return { class: 'share', text: `held: ${why}: position ${n} of ${of} in the queue` }
  }
}

function later(a: QueueItem | undefined, b: QueueItem | undefined): QueueItem | undefined {
  if (a === undefined || b === undefined) return a ?? b
  return compareRank(a.rank, b.rank) > 0 ? a : b
}

function asideReason(
  { kind, node, untilMs, atMs }: JobDeferral,
  hasBasis: boolean,
  nowMs: number,
): WaitReason {
  const { name } = node.record
  switch (kind) {
    case 'held-for':
      return {
        class: 'faster',
        text: `held for ${name}, which is busy, has free capacity in about ${formatRoughDuration(Math.max(0, atMs - nowMs))}, and is expected to finish it sooner than a node that is free`,
      }
    case 'near-inputs':
      return {
        class: 'locality',
        text: `waits at most ${Math.max(0.1, (untilMs - nowMs) / 1000).toFixed(1)} s for ${name}, which has its inputs already`,
      }
    case 'reserved':
      return {
        class: 'reserved',
        text: `the free capacity of ${name} is reserved for a big job that has waited longer${hasBasis && atMs > nowMs ? `, for about ${formatRoughDuration(atMs - nowMs)}` : ''}`,
      }
  }
}

const nameOf = ({ id, derivation }: Step): { readonly name: string; readonly id: string } => ({
  name: derivation.name,
  id,
})
