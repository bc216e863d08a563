/** Periodically rechecks all nodes and jobs, in case incremental matching missed a change. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import type { WaitingJobs } from './waiting.ts'
import type { UserlandUnbinder } from './unbinding.ts'
import type { Matcher } from './matcher.ts'
import type { Stragglers } from './stragglers.ts'
import type { FarmMeter } from '../nodes/farm-meter.ts'

export const SWEEP_INTERVAL_MS = 5_000

interface Deps {
  readonly farmMeter: FarmMeter
  readonly reach: InputReachability
  readonly waiting: WaitingJobs
  readonly unbinding: UserlandUnbinder
  readonly matcher: Matcher
  readonly stragglers: Stragglers
}

export class PeriodicSweep {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  #lastMs = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    const isIdle = this.#context.state.openJobs.size === 0
    return isIdle ? Number.POSITIVE_INFINITY : this.#lastMs + SWEEP_INTERVAL_MS
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    if (nowMs - this.#lastMs < SWEEP_INTERVAL_MS) return
    this.#lastMs = nowMs
    this.#deps.farmMeter.read()
    this.#deps.reach.refresh()
    this.#deps.waiting.sweep()
    this.#deps.unbinding.sweep()
    this.#deps.waiting.refresh()
    this.#deps.matcher.sweep()
    this.#deps.stragglers.sweep()
  }
}
