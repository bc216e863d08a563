/** Checks that no step waits for a node beyond its request's limit, even if its job is shared. */
import type { Scheduler } from '../../../src/scheduler/scheduler.ts'
import { holdOfStep, type Step } from '../../../src/scheduler/state/model.ts'
import { SWEEP_INTERVAL_MS } from '../../../src/scheduler/plan/sweep.ts'
import { isBeyondAll } from '../workload.ts'

interface World {
  readonly clock: { nowMs(): number }
  check(holds: boolean, message: string): void
}

/** An expired wait is detected only by the next sweep. */
const LATE_MS_MAX = SWEEP_INTERVAL_MS + 1_000
/** Time after a coordinator start during which no-wait requests still wait for nodes to reconnect. */
const RETURNING_MS_MAX = 31_000

export class PatienceWatch {
  readonly #sim: World
  /** Start of each step's current wait. */
  readonly #sinceMs = new Map<Step, number>()

  constructor(sim: World) {
    this.#sim = sim
  }

  /** Resets the wait times of a retried request. */
  beginAnew(requestId: string): void {
    for (const step of this.#sinceMs.keys())
      if (step.request.wire.id === requestId) this.#sinceMs.delete(step)
  }

  /** Runs the check; called after each event. */
  look(scheduler: Scheduler): void {
    const nowMs = this.#sim.clock.nowMs()
    for (const { wire, state, steps } of scheduler.state.requests.values()) {
      const limitMs = wire.waitLimitMs ?? (wire.noWait ? RETURNING_MS_MAX : undefined)
      if (limitMs === undefined || state !== 'active') continue
      for (const step of steps.values()) {
        const isWaiting =
          step.phase === 'open' && step.job?.phase === 'waiting' && step.job.notBeforeMs <= nowMs
        if (!isWaiting || holdOfStep(step) !== undefined) this.#sinceMs.delete(step)
        else if (wire.waitLimitMs !== undefined || isBeyondAll(step.derivation)) {
          const sinceMs = this.#sinceMs.get(step) ?? nowMs
          this.#sinceMs.set(step, sinceMs)
          this.#sim.check(
            nowMs - sinceMs <= limitMs + LATE_MS_MAX,
            `${wire.id} ${step.derivation.name} has waited ${nowMs - sinceMs} ms for a node, and may wait ${limitMs}`,
          )
        }
      }
    }
  }
}
