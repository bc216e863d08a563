/** Expires the leases of nodes that have not reported in time. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeResourceTracker } from '../nodes/node-resource-tracker.ts'
import type { AttemptFinisher } from './attempts.ts'
import { isAttemptLive, type Attempt } from '../state/model.ts'
import { classifyLostAttempt } from './poison.ts'

interface Deps {
  readonly resourceTracker: NodeResourceTracker
  readonly attempts: AttemptFinisher
}

export class LeaseExpirer {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    return this.#deps.resourceTracker.nextLeaseMs
  }

  tick(): void {
    const { resourceTracker } = this.#deps
    if (this.#context.eventTime.nowMs < resourceTracker.nextLeaseMs) return
    resourceTracker.nextLeaseMs = Number.POSITIVE_INFINITY
    for (const node of this.#context.nodes.values())
      for (const attempt of [...node.attempts]) this.#expire(node.record.name, attempt)
    const { eventTime, recoveringUntilMs } = this.#context
    if (eventTime.nowMs < recoveringUntilMs) resourceTracker.leaseEndsAt(recoveringUntilMs)
    else for (const attempt of this.#orphans()) this.#expire(attempt.node.name, attempt)
  }

  #expire(nodeName: string, attempt: Attempt): void {
    if (!isAttemptLive(attempt)) return
    if (attempt.leaseUntilMs > this.#context.eventTime.nowMs) {
      this.#deps.resourceTracker.leaseEndsAt(attempt.leaseUntilMs)
      return
    }
    const leftOrderly = this.#context.nodes.get(attempt.node.peerId)?.leftOrderly ?? true
    this.#deps.attempts.end(
      attempt,
      'lost',
      `${nodeName} was not heard of before its lease ended`,
      undefined,
      classifyLostAttempt(attempt, leftOrderly),
    )
  }

  /** Returns the live attempts on nodes that have not reconnected since the restart. */
  #orphans(): Attempt[] {
    const orphans: Attempt[] = []
    for (const jobs of this.#context.state.openJobs.values())
      for (const job of jobs)
        for (const attempt of job.attempts)
          if (isAttemptLive(attempt) && !this.#context.nodes.has(attempt.node.peerId))
            orphans.push(attempt)
    return orphans
  }
}
