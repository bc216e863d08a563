/** Predicts when a node will have capacity for a job, allowing for capacity promised to jobs held for that node. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { FairShareScoreCache } from './scores.ts'
import type { EndTimeEstimator, ResourceUse } from '../nodes/end-time-estimator.ts'
import { compareQueueItems, type QueueItem } from './classes.ts'
import { freeCapacityOf } from '../match/match.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { ResourceAmounts } from '../nodes/capacity-index.ts'

/** Maximum number of upcoming attempt completions considered per node. */
const ENDS_MAX = 64

interface Promised extends ResourceAmounts {
  readonly untilMs: number
}

interface Deps {
  readonly scores: FairShareScoreCache
  readonly ends: EndTimeEstimator
}

export class CapacityForecast {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #promises = new Map<NodeEntry, Map<QueueItem, Promised>>()
  /** Cached resource use per node; cleared by `forget`. */
  readonly #uses = new Map<NodeEntry, readonly ResourceUse[]>()

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Clears the cache. Call when attempts may have started or ended, or time has passed. */
  forget(): void {
    // Clearing a map allocates a new table, also for an empty one.
    if (this.#uses.size > 0) this.#uses.clear()
  }

  #usesOf(node: NodeEntry): readonly ResourceUse[] {
    let uses = this.#uses.get(node)
    if (uses === undefined) {
      uses = this.#deps.ends.usesOf(node)
      this.#uses.set(node, uses)
    }
    return uses
  }

  /**
   * Returns when the node should have `need` free; infinity if unknown or after `latestMs`. Capacity promised to jobs
   * ahead of `item` counts as used.
   */
  readyMs(
    node: NodeEntry,
    need: ResourceAmounts,
    {
      item,
      latestMs = Number.POSITIVE_INFINITY,
    }: { readonly item: QueueItem; readonly latestMs?: number },
  ): number {
    const uses = this.#usesOf(node)
    // Most nodes are too late even without the capacity promised to other jobs, so check that first.
    const soonestMs = this.#whenFits(need, freeCapacityOf(node), uses)
    if (soonestMs > latestMs) return Number.POSITIVE_INFINITY
    const { score } = this.#deps.scores
    // Compute the capacity free at `latestMs`, minus the capacity then still promised to other jobs.
    const room = { ...freeCapacityOf(node) }
    for (const use of uses) {
      if (use.endMs > latestMs) break
      take(room, use, 1)
    }
    const promises: Promised[] = []
    for (const [other, promise] of this.#promises.get(node) ?? []) {
      if (compareQueueItems(other, item, score) >= 0) continue
      promises.push(promise)
      if (promise.untilMs > latestMs) take(room, promise, -1)
    }
    if (promises.length === 0) return soonestMs
    return fitsCapacity(room, need)
      ? this.#readyBeside(promises, node, need, uses)
      : Number.POSITIVE_INFINITY
  }

  /** Estimates when the node has `need` free, counting all promises to other jobs. Unmeasured jobs take a typical time. */
  guessReadyMs(node: NodeEntry, need: ResourceAmounts): number {
    const promises = [...(this.#promises.get(node)?.values() ?? [])]
    return this.#readyBeside(promises, node, need, this.#deps.ends.usesOf(node, true))
  }

  #readyBeside(
    promises: readonly Promised[],
    node: NodeEntry,
    need: ResourceAmounts,
    uses: readonly ResourceUse[],
  ): number {
    const room = { ...freeCapacityOf(node) }
    for (const promise of promises) take(room, promise, -1)
    const ends: ResourceUse[] = promises.map((promise) => ({ ...promise, endMs: promise.untilMs }))
    ends.push(...uses)
    ends.sort((a, b) => a.endMs - b.endMs)
    return this.#whenFits(need, room, ends)
  }

  /** Returns when `need` first fits, as the `uses` (sorted by end time) release their resources. */
  #whenFits(need: ResourceAmounts, free: ResourceAmounts, uses: readonly ResourceUse[]): number {
    const { nowMs } = this.#context.eventTime
    if (fitsCapacity(free, need)) return nowMs
    const room = { ...free }
    let left = ENDS_MAX
    for (const use of uses) {
      if ((left -= 1) < 0 || !Number.isFinite(use.endMs)) break
      take(room, use, 1)
      if (fitsCapacity(room, need)) return Math.max(nowMs, use.endMs)
    }
    return Number.POSITIVE_INFINITY
  }

  /** Promises `need` on the node to the job until `untilMs`, so that other forecasts count it as used. */
  promise(node: NodeEntry, item: QueueItem, need: ResourceAmounts, untilMs: number): void {
    const promises = this.#promises.get(node) ?? new Map<QueueItem, Promised>()
    promises.set(item, { ...need, untilMs })
    this.#promises.set(node, promises)
  }

  unpromise(node: NodeEntry, item: QueueItem): void {
    const promises = this.#promises.get(node)
    if (promises?.delete(item) !== true) return
    if (promises.size === 0) this.#promises.delete(node)
  }

  promisedCount(node: NodeEntry): number {
    return this.#promises.get(node)?.size ?? 0
  }

  promisedTo(node: NodeEntry): QueueItem[] {
    return [...(this.#promises.get(node)?.keys() ?? [])]
  }
}

type Amounts = { cpus: number; memoryBytes: number; diskBytes: number }

function take(room: Amounts, amount: ResourceAmounts, sign: 1 | -1): void {
  room.cpus += sign * amount.cpus
  room.memoryBytes += sign * amount.memoryBytes
  room.diskBytes += sign * amount.diskBytes
}

export function fitsCapacity(room: ResourceAmounts, need: ResourceAmounts): boolean {
  return (
    room.cpus >= need.cpus &&
    room.memoryBytes >= need.memoryBytes &&
    room.diskBytes >= need.diskBytes
  )
}
