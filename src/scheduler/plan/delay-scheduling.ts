/**
 * Delay scheduling: a job declines a free node to wait for a busy one that would finish it sooner, or briefly for one
 * that has its inputs. The wait is bounded by the expected gain. docs/internals.md has the measured gain of each kind
 * of waiting.
 */
import type { JobDeferral, QueueItem } from '../queue/classes.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import { fitsCapacity, type CapacityForecast } from '../queue/forecast.ts'
import {
  acceptsLeases,
  requiredResourcesOf,
  type NodeKind,
  type IndexedNode,
} from '../nodes/kinds.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { bestRelayOfferFor, speedOfOffer } from '../nodes/offers.ts'
import { NO_INPUTS, estimateTransferMs } from '../queue/transfer.ts'
import { estimateRunMs, getsWholeWorker, lastingCpusOn } from '../queue/run-time.ts'
import { cpuRangeOf } from '../state/cpu-range.ts'
import { passesAllChecksExcept } from '../match/match.ts'

/** A job waits for a busy node only if it would finish there within this fraction of the free node's time. */
const HOLD_FACTOR = 0.98
/** Maximum time that a job is held for a faster node. Also capped by its run time on the declined node. */
export const FASTER_NODE_WAIT_MS_MAX = 600_000
/** Minimum interval between checks of a job that waits for a faster node. */
const HOLD_STEP_MS = 250
/** Number of busy nodes checked per kind of machine, in order of when they become free. */
const BUSY_LOOKED_AT = 16
/** Maximum wait for a node that has the inputs. Also capped by NEAR_FRACTION of the transfer time. */
export const LOCALITY_WAIT_MS_MAX = 2_000
const NEAR_FRACTION = 0.2
const NEAR_MS_MIN = 50
/** A job waits for a larger node only if it would finish there within this fraction of the free node's time. */
const LARGER_FACTOR = 0.8
/** The time in which the builds of a node give up a CPU, and the longest that a job waits for that. */
const SHRINK_MS = 1_000
const SHRINK_MS_MAX = 3_000
/** A free node that a job may decline in order to wait for a better node. */
interface Free {
  readonly node: NodeEntry
  readonly speed: number
  readonly transferMs: number
  /** Expected time until the job would finish on this node. */
  readonly forMs: number
}

interface Deps {
  readonly placementIndex: NodePlacementIndex
  readonly forecast: CapacityForecast
}

export class DelayScheduling {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Returns the node that the job should wait for, or undefined if it should take the free node. */
  decline(item: QueueItem, free: Free, barred: ReadonlySet<string>): JobDeferral | undefined {
    const larger = getsWholeWorker(item.job) ? this.holdForLarger(item, free, barred) : undefined
    if (larger !== undefined) return larger
    // Without a measured duration, take the free node: by waiting, the job could end up on a worse one.
    if (item.estimate.sampleCount === 0) return undefined
    return this.holdForFaster(item, free, barred) ?? this.waitForInputs(item, free, barred)
  }

  /** Defers a job that can use a whole worker for a larger one, whose builds have all its CPUs but can give some up. */
  holdForLarger(item: QueueItem, free: Free, barred: ReadonlySet<string>): JobDeferral | undefined {
    const { requirement } = item.jobClass
    const { nowMs } = this.#context.eventTime
    const sinceMs = item.heldSinceMs ?? nowMs
    if (nowMs >= sinceMs + SHRINK_MS_MAX || free.node.bundle !== undefined) return undefined
    const need = { ...requiredResourcesOf(requirement), cpus: free.node.capacity.cpus + 1 }
    const accepts = ({ node }: IndexedNode): boolean =>
      !barred.has(node.peerId) && acceptsLeases(node)
    let best = { node: free.node, forMs: free.forMs * LARGER_FACTOR }
    for (const kind of this.#deps.placementIndex.kindsFor(requirement))
      for (const { node } of kind.capacityIndex.some(need, BUSY_LOOKED_AT, accepts)) {
        const cpus = lastingCpusOn(node, item, this.#context.state.estimates)
        const forMs =
          SHRINK_MS +
          estimateTransferMs(item.inputs ?? NO_INPUTS, node.peerId) +
          estimateRunMs(item, this.#speedOn(kind, item), cpus)
        if (forMs < best.forMs && canMakeRoom(node, item)) best = { node, forMs }
      }
    if (best.node === free.node) return undefined
    item.heldSinceMs = sinceMs
    const [atMs, finishAtMs] = [nowMs + SHRINK_MS, nowMs + best.forMs]
    return { kind: 'held-for', node: best.node, untilMs: sinceMs + SHRINK_MS_MAX, atMs, finishAtMs }
  }

  /** Defers the job for a faster busy node; undefined if none is worthwhile or the job has waited long enough. */
  holdForFaster(item: QueueItem, free: Free, barred: ReadonlySet<string>): JobDeferral | undefined {
    const { jobClass } = item
    const { nowMs } = this.#context.eventTime
    const need = requiredResourcesOf(jobClass.requirement)
    const sinceMs = item.heldSinceMs ?? nowMs
    const untilMs = sinceMs + Math.min(free.forMs, FASTER_NODE_WAIT_MS_MAX)
    if (nowMs >= untilMs) return undefined
    let best: { node: NodeEntry; readyMs: number; finishMs: number } | undefined
    const forMsOn = ({ peerId }: NodeEntry, speed: number): number =>
      estimateTransferMs(item.inputs ?? NO_INPUTS, peerId) + estimateRunMs(item, speed, need.cpus)
    const consider = (node: NodeEntry, readyMs: number, speed: number): void => {
      if (readyMs > untilMs) return
      const finishMs = readyMs + forMsOn(node, speed)
      if (finishMs - nowMs >= free.forMs * HOLD_FACTOR) return
      if (best === undefined || finishMs < best.finishMs) best = { node, readyMs, finishMs }
    }
    for (const kind of this.#deps.placementIndex.kindsFor(jobClass.requirement)) {
      const speed = this.#speedOn(kind, item)
      for (const { node } of this.#busyOf(kind, item, free, barred)) {
        const finishMsMax = best?.finishMs ?? nowMs + free.forMs * HOLD_FACTOR
        const latestMs = Math.min(untilMs, finishMsMax - forMsOn(node, speed))
        if (latestMs < nowMs) continue
        consider(node, this.#deps.forecast.readyMs(node, need, { item, latestMs }), speed)
      }
    }
    for (const indexedNode of this.#deps.placementIndex.bundles) {
      const { node } = indexedNode
      if (barred.has(node.peerId) || !acceptsLeases(node)) continue
      const offer = bestRelayOfferFor(jobClass.requirement, indexedNode, 'busy')
      if (offer === undefined || offer.freeInMs <= 0) continue
      const speed = speedOfOffer(offer, item.emulationSpeed)
      if (speed <= free.speed) continue
      // Assume that each job already waiting for this relay delays this one by the relay's reported wait time.
      const turns = 1 + this.#deps.forecast.promisedCount(node)
      consider(node, nowMs + offer.freeInMs * turns, speed)
    }
    if (best === undefined) return undefined
    item.heldSinceMs = sinceMs
    this.#deps.forecast.promise(best.node, item, need, best.finishMs)
    return {
      kind: 'held-for',
      node: best.node,
      untilMs: Math.min(untilMs, Math.max(best.readyMs, nowMs + HOLD_STEP_MS)),
      atMs: best.readyMs,
      finishAtMs: best.finishMs,
    }
  }

  /** Returns the busy nodes of this machine kind that should be free soonest, if they are worth waiting for. */
  #busyOf(kind: NodeKind, item: QueueItem, free: Free, barred: ReadonlySet<string>): IndexedNode[] {
    const speed = this.#speedOn(kind, item)
    if (speed <= free.speed) return []
    const need = requiredResourcesOf(item.jobClass.requirement)
    if (estimateRunMs(item, speed, need.cpus) >= free.forMs * HOLD_FACTOR) return []
    return kind.ends
      .some(BUSY_LOOKED_AT)
      .filter(
        (indexedNode) =>
          indexedNode.free !== undefined &&
          !barred.has(indexedNode.node.peerId) &&
          fitsCapacity(indexedNode.capacity, need),
      )
  }

  #speedOn(kind: NodeKind, { jobClass, emulationSpeed }: QueueItem): number {
    return this.#deps.placementIndex.speedOf(jobClass.requirement, kind, emulationSpeed)
  }

  /** Defers the job for a busy node that has the job's inputs, while the wait is worthwhile. */
  waitForInputs(item: QueueItem, free: Free, barred: ReadonlySet<string>): JobDeferral | undefined {
    const { inputs, jobClass } = item
    if (inputs === undefined || free.transferMs === 0) return undefined
    const { nowMs } = this.#context.eventTime
    const need = requiredResourcesOf(jobClass.requirement)
    let best: { indexedNode: IndexedNode; transferMs: number } | undefined
    for (const peerId of inputs.holders) {
      const indexedNode = this.#deps.placementIndex.seatOfPeer(peerId)
      if (
        indexedNode?.free === undefined ||
        barred.has(peerId) ||
        !fitsCapacity(indexedNode.capacity, need)
      )
        continue
      if (!this.#deps.placementIndex.fitOf(jobClass.requirement, indexedNode).isNow) continue
      const away = estimateTransferMs(inputs, peerId)
      if (away >= (best?.transferMs ?? free.transferMs)) continue
      if (away + estimateRunMs(item, this.#speedOn(indexedNode.kind, item), need.cpus) < free.forMs)
        best = { indexedNode, transferMs: away }
    }
    if (best === undefined) return undefined
    const forMs = Math.min(
      LOCALITY_WAIT_MS_MAX,
      NEAR_FRACTION * (free.transferMs - best.transferMs),
    )
    const sinceMs = item.farSinceMs ?? nowMs
    const untilMs = sinceMs + forMs
    const { node } = best.indexedNode
    const atMs = this.#deps.forecast.readyMs(node, need, { item })
    if (forMs < NEAR_MS_MIN || nowMs >= untilMs) return undefined
    if (Number.isFinite(atMs) && atMs > untilMs) return undefined
    item.farSinceMs = sinceMs
    return { kind: 'near-inputs', node, untilMs, atMs, finishAtMs: Number.POSITIVE_INFINITY }
  }
}

/** Whether the job would fit the node if the builds there had only their minimum CPUs. */
function canMakeRoom(node: NodeEntry, { jobClass: { requirement } }: QueueItem): boolean {
  let cpus = node.capacity.cpus
  for (const { job } of node.attempts) cpus -= cpuRangeOf(job).min
  return cpus >= requirement.cpusMin && passesAllChecksExcept('cpus', requirement, node)
}
