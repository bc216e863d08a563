/**
 * What the scheduler learns from the end of an attempt: additional fields of its fact, the speed of its node, and which
 * requests end sooner or later than expected.
 */
import type { Fact } from '../../wire/work/journal-records.ts'
import type { FinishedAttempt } from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import type { CriticalPaths } from '../queue/critical-path.ts'
import { clampSpeed } from '../state/learnt.ts'
import type { Attempt } from '../state/model.ts'
import { NodeSpeeds } from '../nodes/node-speed.ts'

export class Learning {
  readonly #ledger: Ledger
  readonly #criticalPaths: CriticalPaths
  readonly speeds = new NodeSpeeds()

  constructor(ledger: Ledger, criticalPaths: CriticalPaths) {
    this.#ledger = ledger
    this.#criticalPaths = criticalPaths
  }

  /** Additional fields of the `ended` fact of the attempt. To be called before the fact is applied. */
  ending(
    attempt: Attempt,
    state: Extract<Fact, { type: 'ended' }>['state'],
    finished: FinishedAttempt | undefined,
  ): Pick<Extract<Fact, { type: 'ended' }>, 'measured' | 'speed'> {
    const usage = finished?.usage ?? null
    if (usage === null) return {}
    const measured = finished?.measured
    const node = this.#ledger.nodes.get(attempt.node.peerId)
    // Only the machine itself can report its speed if it is below a subtree.
    const isDirect = node !== undefined && node.bundle === undefined
    const speed = clampSpeed(isDirect ? node.speed : (measured?.speed ?? 1))
    if (state === 'done' && attempt.job.resolved.fetch === undefined) {
      const [step] = attempt.job.waiters
      if (step !== undefined) {
        const isEmulated = attempt.machine !== undefined
        const expected = this.#ledger.state.estimates.of(step.derivation, isEmulated)
        // How slow emulation is says nothing of the machine.
        if (isDirect && !isEmulated) this.speeds.observed(node, usage.wallMs, expected)
        for (const waiter of attempt.job.waiters)
          this.#criticalPaths.ended(waiter, usage.wallMs * speed, expected.durationMs)
      }
    }
    return measured === undefined ? { speed } : { measured, speed }
  }
}
