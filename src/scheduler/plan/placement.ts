/**
 * Chooses the node on which a waiting job is expected to finish first.
 *
 * The expected time is the job's estimate at the node's speed and CPU count, plus the time to fetch large missing
 * inputs. Ties go to the weakest node, which keeps strong nodes free, and then to the least loaded; for an unmeasured
 * job, load comes first. A job may decline a free node for a bounded time (delay-scheduling.ts), and the next job of its class
 * then gets the node. A node to which its inputs were sent (input-prefetch.ts) wins if it is nearly as good.
 *
 * The cost depends on the number of node kinds (node-placement-index.ts), not on the number of nodes or jobs.
 */
import type { Environment } from '../../wire/jobs/environment.ts'
import {
  compareQueueItems,
  canDeferMore,
  type JobDeferral,
  type QueueItem,
  type JobClass,
} from '../queue/classes.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Reservations } from './reservations.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import type { DelayScheduling } from './delay-scheduling.ts'
import type { InputPrefetch } from './input-prefetch.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { FairShareScoreCache } from '../queue/scores.ts'
import {
  environmentFor,
  freeCapacityOf,
  hasCapacityNow,
  environmentsMatchNow,
} from '../match/match.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { bestRelayOfferFor, speedOfOffer } from '../nodes/offers.ts'
import {
  acceptsLeases,
  requiredResourcesOf,
  type NodeKind,
  type IndexedNode,
} from '../nodes/kinds.ts'
import { freeCpuFractionOf } from '../nodes/capacity-index.ts'
import { fitsCapacity } from '../queue/forecast.ts'
import { largestJobInputsOf, NO_INPUTS, estimateTransferMs } from '../queue/transfer.ts'
import { estimateRunMs, getsWholeWorker, lastingCpusOn } from '../queue/run-time.ts'
import { SPEED_NOISE } from '../nodes/node-speed.ts'

/** Expected finish times within this factor count as a tie. */
const TIE_FACTOR = 1.1
/** A node that has inputs of unknown size is preferred within this factor, of the expected time and of the free share of CPUs. */
const NEAR_FACTOR = 1.25
/** Maximum expected duration of a job that may be queued on a busy node. */
const AHEAD_JOB_MS_MAX = 3_000
/** A node whose queued leases wait longer than this gets more only while the scheduler's queue is long. */
const AHEAD_WAIT_MS = 250
/** Minimum interval between checks of a job blocked by a reservation. */
const STEP_MS = 250
/** Maximum number of stale node index entries to skip; the job then waits for the periodic recheck. */
const STALE_MAX = 8

/** A node that could start the job now. */
interface Candidate {
  readonly node: NodeEntry
  readonly environment: Environment | undefined
  readonly speed: number
  readonly transferMs: number
  /** Expected time until the job would finish on this node. */
  readonly forMs: number
  readonly strength: number
  readonly share: number
  /** Id of the node's machine kind. The lowest id breaks a tie, and then the lowest index position. */
  readonly kindId: number
  readonly place: number
}

export type PlacementChoice =
  | { readonly kind: 'start'; readonly node: NodeEntry; readonly environment: Environment }
  | { readonly kind: 'aside'; readonly why: JobDeferral }
  | { readonly kind: 'none' }

/**
 * Why a queued job has not started, for `mesh why`. `held-for`: `node` is faster and should be free at `atMs`.
 * `near-inputs`: `node` has the inputs. `reserved`: `node` is being emptied for the job. `behind-reserved`: the free
 * capacity is reserved for an older big job. `share`: user `ahead` goes first by fair share. `position`: the job is
 * number `n` in its class.
 */
export type PlacementState =
  | {
      readonly kind: 'held-for' | 'near-inputs' | 'behind-reserved'
      readonly node: NodeEntry
      readonly untilMs: number
      readonly atMs: number
    }
  | { readonly kind: 'reserved'; readonly node: NodeEntry; readonly atMs: number }
  | {
      readonly kind: 'share'
      readonly user: string
      readonly ahead: string
      readonly n: number
      readonly of: number
    }
  | { readonly kind: 'position'; readonly n: number; readonly of: number }

interface Deps {
  readonly prefetch: InputPrefetch
  readonly reservations: Reservations
  readonly queues: JobClassQueues
  readonly reach: InputReachability
  readonly delayScheduling: DelayScheduling
  readonly placementIndex: NodePlacementIndex
  readonly scores: FairShareScoreCache
}

export class Placement {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Number of `choose` calls so far. Tests use it to measure cost. */
  choiceCount = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Chooses a node for `item`, the first job of its class, or decides that it must wait. */
  choose(item: QueueItem): PlacementChoice {
    this.choiceCount += 1
    const { jobClass, job } = item
    const reserved = this.#deps.reservations.of(jobClass)
    if (reserved !== undefined) {
      const environment = this.#environmentAt(jobClass, reserved.node)
      if (environment !== undefined) return { kind: 'start', node: reserved.node, environment }
    }
    item.estimate = this.#deps.queues.estimateOf(job)
    item.emulationSpeed = this.#deps.queues.emulationSpeedOf(job)
    item.inputs = largestJobInputsOf(this.#context, this.#deps.reach, job, item.inputs)
    const barred = this.barredFor(jobClass)
    const best = this.#bestFree(item, barred) ?? this.#bestLater(item, barred)
    if (best === undefined) return this.#behindReserved(item, barred)
    const { candidate, environment } = best
    const other = job.slot && this.#insteadOfOwnLastCpu(item, candidate, barred)
    if (other !== undefined) return other
    if (canDeferMore(jobClass)) {
      const why = this.#deps.delayScheduling.decline(item, candidate, barred)
      if (why !== undefined) return { kind: 'aside', why }
    }
    return { kind: 'start', node: candidate.node, environment }
  }

  /** The coordinator works for each job of a build, so its last free CPU is slower than that of a similar node. */
  #insteadOfOwnLastCpu(
    item: QueueItem,
    { node, speed }: Candidate,
    barred: ReadonlySet<string>,
  ): PlacementChoice | undefined {
    const { selfId } = this.#context
    if (node.peerId !== selfId || freeCapacityOf(node).cpus > item.jobClass.requirement.cpusMin)
      return undefined
    const other = this.#bestFree(item, new Set([...barred, selfId]))
    if (other === undefined || other.candidate.speed * SPEED_NOISE <= speed) return undefined
    return { kind: 'start', node: other.candidate.node, environment: other.environment }
  }

  /** Returns the environment that the class would use on the node, or undefined if it cannot start there now. */
  #environmentAt({ requirement }: JobClass, node: NodeEntry): Environment | undefined {
    const indexedNode = this.#deps.placementIndex.seatOf(node)
    if (indexedNode === undefined || !acceptsLeases(node)) return undefined
    if (node.bundle !== undefined)
      return bestRelayOfferFor(requirement, indexedNode, 'now')?.environment
    if (!hasCapacityNow(requirement, node)) return undefined
    const { environments } = node
    if (
      indexedNode.checked?.requirement !== requirement ||
      indexedNode.checked.environments !== environments
    ) {
      const isSuited = environmentsMatchNow(requirement, environments)
      const environment = isSuited ? environmentFor(requirement, node) : undefined
      indexedNode.checked = { requirement, environments, environment }
    }
    return indexedNode.checked.environment
  }

  /** Returns the nodes to skip: barred nodes and, if any other node matches, those on which the jobs failed. */
  barredFor({ cut: barred, avoid, requirement }: JobClass): ReadonlySet<string> {
    if (avoid.size === 0) return barred
    const all = new Set([...barred, ...avoid])
    return this.#deps.placementIndex.isOffered({ requirement, excluded: [...all] }) ? all : barred
  }

  /** Returns the best free node and the environment to use on it. */
  #bestFree(
    item: QueueItem,
    barred: ReadonlySet<string>,
  ): { candidate: Candidate; environment: Environment } | undefined {
    let excluded = barred
    for (let tries = 0; tries <= STALE_MAX; tries += 1) {
      const best = bestOf(this.#candidates(item, excluded), item)
      if (best === undefined) return undefined
      const candidate = this.#nearInstead(best, item, excluded) ?? best
      const { node } = candidate
      const environment = candidate.environment ?? this.#environmentAt(item.jobClass, node)
      if (environment !== undefined) return { candidate, environment }
      // The index entry is stale.
      this.#deps.placementIndex.update(node)
      excluded = new Set([...excluded, node.peerId])
    }
    return undefined
  }

  #nearInstead(
    best: Candidate,
    item: QueueItem,
    excluded: ReadonlySet<string>,
  ): Candidate | undefined {
    const peerIds = this.#deps.prefetch.nodesNear(item.job)
    if (peerIds.length === 0) return undefined
    const near = this.#freeAmong(peerIds, item, excluded).filter(
      ({ forMs, share }) => forMs <= best.forMs * NEAR_FACTOR && share * NEAR_FACTOR >= best.share,
    )
    return bestOf(near, item)
  }

  #freeAmong(
    peerIds: Iterable<string>,
    item: QueueItem,
    excluded: ReadonlySet<string>,
  ): Candidate[] {
    const { placementIndex } = this.#deps
    const { requirement } = item.jobClass
    const need = requiredResourcesOf(requirement)
    const found: Candidate[] = []
    for (const peerId of peerIds) {
      const indexedNode = placementIndex.seatOfPeer(peerId)
      if (indexedNode?.free === undefined || excluded.has(peerId)) continue
      const { free, capacity } = indexedNode
      if (!fitsCapacity(free, need) || !placementIndex.fitOf(requirement, indexedNode).isNow)
        continue
      const share = freeCpuFractionOf(free, capacity)
      found.push(this.#candidateOf(item, indexedNode, { share, cpus: free.cpus }))
    }
    return found
  }

  /**
   * Chooses a busy node on which to queue a short job's lease, saving a round trip when a CPU becomes free. Longer jobs
   * stay in the scheduler's queue for whichever node is free first.
   */
  #bestLater(
    item: QueueItem,
    barred: ReadonlySet<string>,
  ): { candidate: Candidate; environment: Environment } | undefined {
    const { jobClass, estimate } = item
    const { placementIndex, queues } = this.#deps
    if (item.job.slot !== undefined) return undefined
    const isLong = queues.jobCount > placementIndex.later.size
    if (placementIndex.later.size === 0 || estimate.durationMs > AHEAD_JOB_MS_MAX) return undefined
    const need = requiredResourcesOf(jobClass.requirement)
    let best: { candidate: Candidate; environment: Environment } | undefined
    for (const indexedNode of placementIndex.later) {
      const { node, later, capacity } = indexedNode
      if (later === undefined || !fitsCapacity(later, need) || !fitsCapacity(capacity, need))
        continue
      if (barred.has(node.peerId) || !placementIndex.fitOf(jobClass.requirement, indexedNode).isNow)
        continue
      if (!isLong && (node.ahead?.waitMs ?? 0) > AHEAD_WAIT_MS) continue
      // Skip nodes with slots: a slot is reclaimed only for a job that is still in the scheduler's queue.
      if (node.attempts.values().some(({ job }) => job.slot !== undefined)) continue
      const { forMs, ...rest } = this.#candidateOf(item, indexedNode, {
        share: freeCpuFractionOf(later, capacity),
        cpus: later.cpus,
      })
      const candidate = { ...rest, forMs: forMs + (node.ahead?.waitMs ?? 0) }
      if (best !== undefined && !isSooner(candidate, best.candidate)) continue
      const environment = environmentFor(jobClass.requirement, node)
      if (environment !== undefined) best = { candidate, environment }
    }
    return best
  }

  #candidates(item: QueueItem, excluded: ReadonlySet<string>): Candidate[] {
    const { jobClass, inputs } = item
    const need = requiredResourcesOf(jobClass.requirement)
    const accepts =
      excluded.size === 0 ? undefined : ({ node }: IndexedNode) => !excluded.has(node.peerId)
    const found: Candidate[] = []
    for (const kind of this.#deps.placementIndex.kindsFor(jobClass.requirement)) {
      const best = kind.capacityIndex.best(need, accepts, this.#orderOn(kind))
      if (best === undefined) continue
      const { member, share } = best
      found.push(this.#candidateOf(item, member, { share, cpus: member.free?.cpus ?? need.cpus }))
    }
    if (inputs !== undefined && inputs.holders.size > 0)
      found.push(...this.#freeAmong(inputs.holders, item, excluded))
    for (const indexedNode of this.#deps.placementIndex.bundles) {
      const { node, kind, place } = indexedNode
      if (excluded.has(node.peerId) || !acceptsLeases(node)) continue
      const offer = bestRelayOfferFor(jobClass.requirement, indexedNode, 'now')
      if (offer === undefined) continue
      const { environment, count } = offer
      const speed = speedOfOffer(offer, item.emulationSpeed)
      const away = estimateTransferMs(inputs ?? NO_INPUTS, node.peerId)
      found.push({
        node,
        environment,
        speed,
        transferMs: away,
        // The free CPUs of a subtree's machines are unknown, so assume the job's minimum.
        forMs: away + estimateRunMs(item, speed, need.cpus),
        strength: 0,
        share: count / Math.max(1, node.bundle?.slots ?? 1),
        kindId: kind.id,
        place,
      })
    }
    return found
  }

  #candidateOf(
    item: QueueItem,
    { node, kind, place }: IndexedNode,
    { share, cpus }: { readonly share: number; readonly cpus: number },
  ): Candidate {
    const away = estimateTransferMs(item.inputs ?? NO_INPUTS, node.peerId)
    const speed = this.#deps.placementIndex.speedOf(
      item.jobClass.requirement,
      kind,
      item.emulationSpeed,
    )
    return {
      node,
      environment: undefined,
      speed,
      transferMs: away,
      forMs: away + estimateRunMs(item, speed, this.#cpusOn(item, node, cpus)),
      strength: kind.strength,
      share,
      kindId: kind.id,
      place,
    }
  }

  #cpusOn(item: QueueItem, node: NodeEntry, freeCpus: number): number {
    if (!getsWholeWorker(item.job)) return freeCpus
    return Math.max(freeCpus, lastingCpusOn(node, item, this.#context.state.estimates))
  }

  #orderOn({ capacityIndex }: NodeKind): 'roomiest' | 'tightest' {
    return this.#deps.queues.packingPolicy.orderOn(capacityIndex.largestCpus)
  }

  /** Backfills: when only reserved nodes are free, starts the job on one if it will finish in time. */
  #behindReserved(item: QueueItem, barred: ReadonlySet<string>): PlacementChoice {
    const { jobClass, estimate } = item
    const { eventTime } = this.#context
    const { reservations, placementIndex } = this.#deps
    let kept: { node: NodeEntry; atMs: number } | undefined
    for (const { node, atMs } of reservations.all) {
      const indexedNode = placementIndex.seatOf(node)
      if (indexedNode === undefined || barred.has(node.peerId)) continue
      const environment = this.#environmentAt(jobClass, node)
      if (environment === undefined) continue
      const away = estimateTransferMs(item.inputs ?? NO_INPUTS, node.peerId)
      const speed = placementIndex.speedOf(
        jobClass.requirement,
        indexedNode.kind,
        item.emulationSpeed,
      )
      const endMs = eventTime.nowMs + away + estimate.durationP90Ms / speed
      if (estimate.sampleCount > 0 && endMs <= atMs) return { kind: 'start', node, environment }
      kept ??= { node, atMs }
    }
    if (kept === undefined || !canDeferMore(jobClass)) return { kind: 'none' }
    const { node, atMs } = kept
    const untilMs = Math.max(atMs, eventTime.nowMs + STEP_MS)
    const why = { node, atMs, untilMs, finishAtMs: Number.POSITIVE_INFINITY } as const
    return { kind: 'aside', why: { kind: 'reserved', ...why } }
  }

  /** Whether a deferred job should be reconsidered because the given node has changed. */
  isBetter(item: QueueItem, why: JobDeferral, { node, kind, free }: IndexedNode): boolean {
    const { inputs, jobClass, emulationSpeed } = item
    if (why.node === node) return true
    switch (why.kind) {
      case 'held-for': {
        const speed = this.#deps.placementIndex.speedOf(jobClass.requirement, kind, emulationSpeed)
        const away = estimateTransferMs(inputs ?? NO_INPUTS, node.peerId)
        const forMs = away + estimateRunMs(item, speed, this.#cpusOn(item, node, free?.cpus ?? 0))
        return this.#context.eventTime.nowMs + forMs <= why.finishAtMs
      }
      case 'near-inputs':
        return inputs?.holders.has(node.peerId) === true
      case 'reserved':
        return !this.#deps.reservations.has(node)
    }
  }

  /** Returns why the job is still queued, or undefined if it is not. O(jobs in its class). */
  stateOf(job: Job): PlacementState | undefined {
    const item = this.#deps.queues.itemOf(job)
    if (item === undefined) return undefined
    const { jobClass } = item
    const why = jobClass.aside.get(item)
    if (why !== undefined) {
      const { kind, node, untilMs, atMs } = why
      return { kind: kind === 'reserved' ? 'behind-reserved' : kind, node, untilMs, atMs }
    }
    const reservation = this.#deps.reservations.of(jobClass)
    const { score } = this.#deps.scores
    if (reservation !== undefined && jobClass.first(score) === item)
      return { kind: 'reserved', node: reservation.node, atMs: reservation.atMs }
    let n = 1
    let of = 0
    let ahead: string | undefined
    for (const other of jobClass.all()) {
      of += 1
      if (other === item || compareQueueItems(other, item, score) > 0) continue
      n += 1
      if (other.user !== item.user && score(other.user) < score(item.user)) ahead ??= other.user
    }
    return ahead === undefined
      ? { kind: 'position', n, of }
      : { kind: 'share', user: item.user, ahead, n, of }
  }
}

/** Whether `a` would finish before `b`. Ties go to the less loaded node. */
const isSooner = (a: Candidate, b: Candidate): boolean =>
  a.forMs === b.forMs ? a.share > b.share : a.forMs < b.forMs

/**
 * Returns the candidate that finishes first. Ties go to the weakest node, then the least loaded; for an unmeasured job,
 * load comes first.
 */
function bestOf(candidates: readonly Candidate[], { estimate }: QueueItem): Candidate | undefined {
  let soonestMs = Number.POSITIVE_INFINITY
  for (const { forMs } of candidates) soonestMs = Math.min(soonestMs, forMs)
  let best: Candidate | undefined
  for (const candidate of candidates) {
    if (candidate.forMs > soonestMs * TIE_FACTOR) continue
    if (best === undefined || compare(candidate, best, estimate.sampleCount > 0) < 0)
      best = candidate
  }
  return best
}

function compare(a: Candidate, b: Candidate, isLearnt: boolean): number {
  const byStrength = a.strength - b.strength
  const byShare = b.share - a.share
  return (
    (isLearnt ? byStrength || byShare : byShare || byStrength) ||
    a.kindId - b.kindId ||
    a.place - b.place
  )
}
