/** Periodically rechecks all nodes and jobs, in case incremental matching missed a change. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import type { WaitingJobs } from './waiting.ts'
import type { UserlandUnbinder } from './unbinding.ts'
import type { Matcher } from './matcher.ts'
import type { Stragglers } from './stragglers.ts'

export const SWEEP_INTERVAL_MS = 5_000

interface Parts {
  readonly reach: InputReachability
  readonly waiting: WaitingJobs
  readonly unbinding: UserlandUnbinder
  readonly matcher: Matcher
  readonly stragglers: Stragglers
}

export class PeriodicSweep {
  readonly #context: SchedulerContext
  readonly #parts: Parts
  #lastMs = 0

  constructor(context: SchedulerContext, parts: Parts) {
    this.#context = context
    this.#parts = parts
  }

  get nextDeadlineMs(): number {
    const isIdle = this.#context.state.openJobs.size === 0
    return isIdle ? Number.POSITIVE_INFINITY : this.#lastMs + SWEEP_INTERVAL_MS
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    if (nowMs - this.#lastMs < SWEEP_INTERVAL_MS) return
    this.#lastMs = nowMs
    this.#parts.reach.refresh()
    this.#parts.waiting.sweep()
    this.#parts.unbinding.sweep()
    this.#parts.waiting.refresh()
    this.#parts.matcher.sweep()
    this.#parts.stragglers.sweep()
  }
}
