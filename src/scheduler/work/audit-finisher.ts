/** Finishes audits: journals their outcome and deletes their requests. */
import type { SchedulerContext } from '../state/ledger.ts'
import type { DivergenceRecorder } from './divergences.ts'
import type { AttemptFinisher } from './attempts.ts'
import { isAttemptLive, type Job, type Request } from '../state/model.ts'
import type { AuditedRecord } from '../state/votes.ts'

interface Parts {
  readonly divergences: DivergenceRecorder
  readonly attempts: AttemptFinisher
}

export class AuditFinisher {
  readonly #ledger: SchedulerContext
  readonly #parts: Parts

  constructor(ledger: SchedulerContext, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  /** Journals the outcome of a completed audit and deletes its request. */
  compared(job: Job, outcome: AuditedRecord['outcome']): void {
    const [step] = job.waiters
    const audits = step?.request.wire.audits
    const last = job.votes.at(-1)
    if (step === undefined || audits === undefined || last === undefined) return
    const { moment, state } = this.#ledger
    const { name } = step.derivation
    if (outcome !== 'equal') {
      const of = state.jobs.get(audits.job)
      const [user] = of?.shownBy ?? []
      this.#ledger.fact({
        type: 'diverged',
        job: audits.job,
        name,
        request: user?.request.wire.id ?? step.request.wire.id,
        found: 'audit',
        votes: [...job.votes],
        atWall: moment.wallMs,
      })
      this.#parts.divergences.keep(job.votes)
    }
    const { action } = audits.vote
    const { node } = last
    this.#ledger.fact({
      type: 'audited',
      job: audits.job,
      name,
      action,
      node,
      outcome,
      atWall: moment.wallMs,
    })
    this.drop(step.request, 'it is compared')
  }

  /** Cancels the audit's attempts and deletes its request. */
  drop(request: Request, why: string): void {
    const { id } = request.wire
    for (const { job } of request.steps.values())
      for (const attempt of job?.attempts ?? [])
        if (isAttemptLive(attempt))
          this.#parts.attempts.end(attempt, 'cancelled', `the audit is over: ${why}`)
    if (request.state === 'active')
      this.#ledger.fact({
        type: 'closed',
        request: id,
        state: 'done',
        rootBytes: 0,
        atWall: this.#ledger.moment.wallMs,
      })
    this.#ledger.fact({ type: 'evicted', request: id })
  }
}
