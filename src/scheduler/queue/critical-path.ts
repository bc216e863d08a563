/**
 * Computes each step's critical path: the estimated time from its start to the end of its graph.
 *
 * Runs when a request is accepted or recovered, and again, rate-limited, when a step's duration is far from its
 * estimate.
 */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { JobClassQueues } from './queue.ts'
import { sortTopologically } from '../state/make-request.ts'
import { isInPieces, isStepUnfinished, type Request, type Step } from '../state/model.ts'

/** Minimum interval between recomputations for one request. */
const REFRESH_MS = 3_000
/** A large graph has a longer interval, so that recomputations take the same share of the time at any size. */
const REFRESH_MS_PER_STEP = 1
/** A duration that is off its estimate by this factor triggers a recomputation. */
const SURPRISE_FACTOR = 1.5
/** A waiting job is requeued only if its critical path changes by more than this factor. */
const CHANGE_FACTOR = 1.1
/** Budget of steps per event; the remaining requests wait for the next event. */
const STEPS_PER_PASS = 50_000

export class CriticalPaths {
  readonly #context: SchedulerContext
  readonly #queues: JobClassQueues
  /** Requests to recompute, each with the earliest time to do so. */
  readonly #due = new Map<Request, number>()
  readonly #lastMs = new WeakMap<Request, number>()

  constructor(context: SchedulerContext, queues: JobClassQueues) {
    this.#context = context
    this.#queues = queues
  }

  /** Computes the critical paths of all active requests after journal replay. */
  recover(): void {
    for (const request of this.#context.state.requests.values())
      if (request.state === 'active') this.#measure(request)
  }

  /** Computes the critical paths of a new or restarted request. Call before its steps are queued. */
  begun(request: Request): void {
    this.#measure(request)
  }

  /** Computes the critical paths of steps added to an open request. */
  added(request: Request, steps: readonly Step[]): void {
    this.#measure(request, steps)
  }

  /** Schedules a recomputation if the step's duration, adjusted for node speed, was far from `expectedMs`. */
  ended(step: Step, durationMs: number, expectedMs: number): void {
    const ratio = durationMs / Math.max(1, expectedMs)
    if (ratio < SURPRISE_FACTOR && ratio > 1 / SURPRISE_FACTOR) return
    const { request } = step
    if (request.state !== 'active' || this.#due.has(request)) return
    const refreshMs = Math.max(REFRESH_MS, REFRESH_MS_PER_STEP * request.unsettledCount)
    const sinceMs = this.#lastMs.get(request) ?? Number.NEGATIVE_INFINITY
    this.#due.set(request, Math.max(this.#context.eventTime.nowMs, sinceMs + refreshMs))
  }

  get nextDeadlineMs(): number {
    let next = Number.POSITIVE_INFINITY
    for (const dueMs of this.#due.values()) next = Math.min(next, dueMs)
    return next
  }

  /** Recomputes the requests that are due, and requeues the affected jobs. */
  tick(): void {
    let left = STEPS_PER_PASS
    for (const [request, dueMs] of this.#due) {
      if (dueMs > this.#context.eventTime.nowMs || left <= 0) continue
      this.#due.delete(request)
      left -= request.steps.size
      if (request.state !== 'active') continue
      for (const step of this.#measure(request))
        if (step.job?.phase === 'waiting' && step.job.queue !== undefined)
          this.#queues.put(step.job)
    }
  }

  /** Updates `criticalMs` of each step, and returns the steps for which it changed significantly. */
  #measure(request: Request, steps: readonly Step[] = stepsOf(request)): Step[] {
    const { estimates } = this.#context.state
    const changed: Step[] = []
    let cpuMs = 0
    let count = 0
    this.#lastMs.set(request, this.#context.eventTime.nowMs)
    for (const step of (isInPieces(request) ? steps : sortTopologically(steps)).toReversed()) {
      let afterMs = 0
      for (const dependent of step.dependents) afterMs = Math.max(afterMs, dependent.criticalMs)
      const own = isStepUnfinished(step) ? estimates.of(step.derivation) : undefined
      const criticalMs = (own?.durationMs ?? 0) + afterMs
      if (own !== undefined) {
        cpuMs += own.durationMs * Math.max(own.cpuShare, step.derivation.needs.cpus.min)
        count += 1
      }
      if (isStepUnfinished(step) && differs(step.criticalMs, criticalMs)) changed.push(step)
      step.criticalMs = criticalMs
    }
    request.ahead = { cpuMs, count }
    return changed
  }
}

const stepsOf = ({ inParts, steps }: Request): Step[] => [
  ...(inParts?.unfinished ?? steps.values()),
]

function differs(a: number, b: number): boolean {
  return a > b * CHANGE_FACTOR || b > a * CHANGE_FACTOR
}
