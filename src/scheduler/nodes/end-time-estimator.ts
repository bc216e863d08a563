/** Predicts when running attempts will end, from measured durations. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { isAttemptLive, type Attempt, type AttemptTiming } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { ResourceAmounts } from './capacity-index.ts'

/** Expected remaining time of an attempt that has exceeded its p90 duration, as a fraction of its elapsed time. */
const OVERDUE_FRACTION = 0.1
/** Multiple of its p90 duration after which an attempt's history says nothing about its end. */
const OVERDUE_FACTOR = 2
/** How long a duration estimate is cached. */
const FRESH_MS = 5_000
export interface ResourceUse extends ResourceAmounts {
  /** When the resources should become free; infinity if unknown. */
  readonly endMs: number
  /** Whether the attempt has outlasted its history by far, so that `endMs` is a guess. */
  readonly isOverdue?: boolean
}

export class EndTimeEstimator {
  readonly #context: SchedulerContext

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Returns the attempt's start on the monotonic clock; derived from the wall clock after a restart. */
  begunMs(attempt: Attempt): number {
    return this.#expectedOf(attempt).begunMs
  }

  /** Returns the attempt's expected end. With `guess`, an unmeasured job is assumed to take the typical time. */
  endMs(attempt: Attempt, { speed }: NodeEntry, guess = false): number {
    const { begunMs, estimate } = this.#expectedOf(attempt)
    if (estimate === undefined)
      return guess ? this.#context.eventTime.nowMs : Number.POSITIVE_INFINITY
    if (estimate.sampleCount === 0 && !guess) return Number.POSITIVE_INFINITY
    return this.#endMs(begunMs, estimate.durationMs / speed, estimate.durationP90Ms / speed)
  }

  #isOverdue(attempt: Attempt, { speed }: NodeEntry): boolean {
    const { begunMs, estimate } = this.#expectedOf(attempt)
    const longMs = (estimate?.durationP90Ms ?? Number.POSITIVE_INFINITY) / speed
    return this.#context.eventTime.nowMs - begunMs > OVERDUE_FACTOR * longMs
  }

  #expectedOf(attempt: Attempt): AttemptTiming {
    const known = attempt.expected
    const { nowMs, wallMs } = this.#context.eventTime
    if (known !== undefined && nowMs - known.askedAtMs < FRESH_MS) return known
    const { job } = attempt
    const [step] = job.waiters.size > 0 ? job.waiters : job.shownBy
    const fresh: AttemptTiming = {
      begunMs: known?.begunMs ?? nowMs - Math.max(0, wallMs - attempt.startedAtWall),
      estimate:
        step === undefined
          ? undefined
          : this.#context.state.estimates.of(step.derivation, attempt.machine !== undefined),
      askedAtMs: nowMs,
    }
    attempt.expected = fresh
    return fresh
  }

  #endMs(begunMs: number, usualMs: number, longMs: number): number {
    const { nowMs } = this.#context.eventTime
    const forMs = nowMs - begunMs
    if (forMs < usualMs) return begunMs + usualMs
    if (forMs < longMs) return begunMs + longMs
    return nowMs + forMs * OVERDUE_FRACTION
  }

  /** Returns the resources in use on the node, sorted by when they become free. */
  usesOf(node: NodeEntry, guess = false): ResourceUse[] {
    const uses: ResourceUse[] = []
    for (const attempt of node.attempts) {
      const { memoryBytes, diskBytes, allotted } = attempt
      // An attempt whose lease has ended is about to release its resources.
      const endMs = isAttemptLive(attempt)
        ? this.endMs(attempt, node, guess)
        : this.#context.eventTime.nowMs
      const isOverdue = isAttemptLive(attempt) && this.#isOverdue(attempt, node)
      uses.push({ endMs, isOverdue, cpus: allotted, memoryBytes, diskBytes })
    }
    for (const { reserved, lease, sinceMs } of node.relayed.values()) {
      const estimateMs = (lease?.terms?.estimateMs ?? 0) / node.speed
      const endMs =
        estimateMs === 0 && !guess
          ? Number.POSITIVE_INFINITY
          : this.#endMs(sinceMs, estimateMs, estimateMs)
      const isOverdue = this.#context.eventTime.nowMs - sinceMs > OVERDUE_FACTOR * estimateMs
      uses.push({ endMs, isOverdue, ...reserved })
    }
    uses.sort((a, b) => a.endMs - b.endMs)
    // The scheduler does not know which builds exceed their reservations, so that memory counts until all have ended.
    const [last, memoryBytes] = [uses.at(-1), node.load?.unreservedBytes ?? 0]
    if (last !== undefined && memoryBytes > 0)
      uses.push({ ...last, cpus: 0, memoryBytes, diskBytes: 0 })
    return uses
  }

  /** Returns whether measurements say when all attempts on the node will end. */
  isMeasured(node: NodeEntry): boolean {
    return this.usesOf(node).every(
      ({ endMs, isOverdue }) => Number.isFinite(endMs) && isOverdue !== true,
    )
  }

  /** Returns the earliest expected end of any attempt on the node, or infinity if unknown. */
  soonestMs(node: NodeEntry): number {
    let soonestMs = Number.POSITIVE_INFINITY
    for (const attempt of node.attempts)
      if (isAttemptLive(attempt)) soonestMs = Math.min(soonestMs, this.endMs(attempt, node))
    for (const { lease, sinceMs } of node.relayed.values()) {
      const estimateMs = lease?.terms?.estimateMs ?? 0
      if (estimateMs > 0) soonestMs = Math.min(soonestMs, sinceMs + estimateMs / node.speed)
    }
    return soonestMs
  }
}
