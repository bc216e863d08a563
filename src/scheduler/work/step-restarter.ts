/** Reruns steps because a user retried them or their results were invalidated. */
import type { JournalRecord } from '../../wire/work/journal-records.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { CriticalPaths } from '../queue/critical-path.ts'
import type { StepJobLinker } from './steps.ts'
import type { AttemptFinisher } from './attempts.ts'
import { isAttemptLive, type Job, type Request, type Step } from '../state/model.ts'

interface Deps {
  readonly criticalPaths: CriticalPaths
  readonly steps: StepJobLinker
  readonly attempts: AttemptFinisher
}

export class StepRestarter {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Applies `fact`, which resets the steps, and restarts them. Unneeded attempts are cancelled with message `why`. */
  run({
    request,
    steps,
    fact,
    why,
  }: {
    readonly request: Request
    readonly steps: readonly Step[]
    readonly fact: Extract<JournalRecord, { type: 'retried' | 'distrusted' }>
    readonly why: string
  }): void {
    const wasActive = request.state === 'active'
    const left = new Set<Job>()
    for (const { phase, job } of steps) if (phase === 'open' && job !== undefined) left.add(job)
    this.#context.fact(fact)
    this.#deps.criticalPaths.begun(request)
    if (!wasActive)
      request.rootBytesBefore = this.#context.eventTime.ownBlobBytes - request.rootBytes
    for (const job of left) this.#leave(job, why)
    this.#deps.steps.openAll(steps)
  }

  /** Cancels a job with no waiters. Otherwise the restarted step would rejoin the job and be tied to the job's userland. */
  #leave(job: Job, why: string): void {
    if (job.waiters.size > 0) return
    for (const attempt of job.attempts)
      if (isAttemptLive(attempt)) this.#deps.attempts.end(attempt, 'cancelled', why)
  }
}
