/** Expires the leases of nodes that have not reported in time. */
import type { SchedulerContext } from '../state/ledger.ts'
import type { NodeResourceTracker } from '../nodes/occupancy.ts'
import type { AttemptFinisher } from './attempts.ts'
import { isAttemptLive, type Attempt } from '../state/model.ts'
import { classifyLostAttempt } from './poison.ts'

interface Parts {
  readonly occupancy: NodeResourceTracker
  readonly attempts: AttemptFinisher
}

export class LeaseExpirer {
  readonly #ledger: SchedulerContext
  readonly #parts: Parts

  constructor(ledger: SchedulerContext, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  get nextDeadlineMs(): number {
    return this.#parts.occupancy.nextLeaseMs
  }

  tick(): void {
    const { occupancy } = this.#parts
    if (this.#ledger.moment.nowMs < occupancy.nextLeaseMs) return
    occupancy.nextLeaseMs = Number.POSITIVE_INFINITY
    for (const node of this.#ledger.nodes.values())
      for (const attempt of [...node.attempts]) this.#expire(node.record.name, attempt)
    const { moment, recoveringUntilMs } = this.#ledger
    if (moment.nowMs < recoveringUntilMs) occupancy.leaseEndsAt(recoveringUntilMs)
    else for (const attempt of this.#orphans()) this.#expire(attempt.node.name, attempt)
  }

  #expire(nodeName: string, attempt: Attempt): void {
    if (!isAttemptLive(attempt)) return
    if (attempt.leaseUntilMs > this.#ledger.moment.nowMs) {
      this.#parts.occupancy.leaseEndsAt(attempt.leaseUntilMs)
      return
    }
    const leftOrderly = this.#ledger.nodes.get(attempt.node.peerId)?.leftOrderly ?? true
    this.#parts.attempts.end(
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
    for (const jobs of this.#ledger.state.openJobs.values())
      for (const job of jobs)
        for (const attempt of job.attempts)
          if (isAttemptLive(attempt) && !this.#ledger.nodes.has(attempt.node.peerId))
            orphans.push(attempt)
    return orphans
  }
}
