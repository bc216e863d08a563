/** Finishes audits: journals their outcome and deletes their requests. */
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { DivergenceRecorder } from './divergences.ts'
import type { AttemptFinisher } from './attempts.ts'
import { isAttemptLive, type Job, type Request } from '../state/model.ts'
import type { AuditedRecord } from '../state/verification-history.ts'

interface Deps {
  readonly divergences: DivergenceRecorder
  readonly attempts: AttemptFinisher
}

export class AuditFinisher {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Journals the outcome of a completed audit and deletes its request. */
  compared(job: Job, outcome: AuditedRecord['outcome']): void {
    const [step] = job.waiters
    const audits = step?.request.wire.audits
    const last = job.votes.at(-1)
    if (step === undefined || audits === undefined || last === undefined) return
    const { eventTime, state } = this.#context
    const { name } = step.derivation
    if (outcome !== 'equal') {
      const of = state.jobs.get(audits.job)
      const [user] = of?.shownBy ?? []
      this.#context.fact({
        type: 'diverged',
        job: audits.job,
        name,
        request: user?.request.wire.id ?? step.request.wire.id,
        found: 'audit',
        votes: [...job.votes],
        atWall: eventTime.wallMs,
      })
      this.#deps.divergences.keep(job.votes)
    }
    const { action } = audits.vote
    const { node } = last
    this.#context.fact({
      type: 'audited',
      job: audits.job,
      name,
      action,
      node,
      outcome,
      atWall: eventTime.wallMs,
    })
    this.drop(step.request, 'it is compared')
  }

  /** Cancels the audit's attempts and deletes its request. */
  drop(request: Request, why: string): void {
    const { id } = request.wire
    for (const { job } of request.steps.values())
      for (const attempt of job?.attempts ?? [])
        if (isAttemptLive(attempt))
          this.#deps.attempts.end(attempt, 'cancelled', `the audit is over: ${why}`)
    if (request.state === 'active')
      this.#context.fact({
        type: 'closed',
        request: id,
        state: 'done',
        rootBytes: 0,
        atWall: this.#context.eventTime.wallMs,
      })
    this.#context.fact({ type: 'evicted', request: id })
  }
}
