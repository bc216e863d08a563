/** Completes waiting steps with results from the action cache or from other coordinators. */
import { machinesOfResult, type ActionResult } from '../../wire/jobs/result.ts'
import { latestBuildTimeWall } from '../state/built-by.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { PendingCacheLookups } from '../queue/lookups.ts'
import type { KnownFailures } from './known-failures.ts'
import type { StepJobLinker } from './steps.ts'
import type { StepResultAssigner } from './result-assigner.ts'
import type { BuildVerifier } from './verify.ts'
import type { AttemptFinisher } from './attempts.ts'
import { acceptsCachedResult } from '../state/credentials.ts'
import { isAttemptLive, type Job } from '../state/model.ts'
import { votesWantedBy } from '../state/verification-history.ts'
import { userlandSuitsStep } from '../match/userlands.ts'
import type { CacheFreshnessChecker } from './freshness.ts'
import type { DirectJobRecorder } from './direct-job-recorder.ts'

/** How long a cache lookup waits for a worker to scan its host's files, and for workers to reconnect after a restart. */
const WAIT_MS = { scanning: 30_000, returning: 5_000 }
const STALE_NOTICE =
  'some jobs are built again: their cached results are from a worker whose files (/usr) have changed since, or which is offline'

/** A cache lookup whose results' freshness is not known yet. */
interface Held {
  readonly results: readonly ActionResult[]
  readonly sinceMs: number
}

interface Deps {
  readonly directJobRecorder: DirectJobRecorder
  readonly knownFailures: KnownFailures
  readonly freshness: CacheFreshnessChecker
  readonly lookups: PendingCacheLookups
  readonly steps: StepJobLinker
  readonly resultAssigner: StepResultAssigner
  readonly verify: BuildVerifier
  readonly attempts: AttemptFinisher
}

export class CacheHitHandler {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #held = new Map<string, Held>()
  /** Version of the workers' host file reports when the postponed cache lookups were last evaluated. */
  #version = 0
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Filters out results whose builder or lender was revoked while they were in flight. */
  #trusted(results: readonly ActionResult[]): readonly ActionResult[] {
    const { revoked } = this.#context.state.nodeFacts
    if (revoked.size === 0) return results
    return results.filter((result) =>
      machinesOfResult(result).every(
        (peerId) => latestBuildTimeWall(result) < (revoked.get(peerId)?.sinceWall ?? Infinity),
      ),
    )
  }

  #hasEnvironmentOf({ resolved, waiters }: Job, result: ActionResult): boolean {
    const features = [...waiters].flatMap(({ derivation }) => derivation.needs.features)
    return this.#deps.freshness.hasEnvironmentOf(resolved, features, result)
  }

  lookedUp(
    id: string,
    told: readonly ActionResult[],
    sinceMs = this.#context.eventTime.nowMs,
  ): void {
    const job = this.#context.state.jobs.get(id)
    if (job?.phase === 'closed' && told.length > 0) job.keepsCached = true
    if (job === undefined || job.phase !== 'lookup') return
    const { freshness, lookups } = this.#deps
    lookups.ended(job)
    const results = this.#trusted(told).filter((one) => this.#hasEnvironmentOf(job, one))
    const untilMs = sinceMs + this.#waitMsFor(results)
    if (untilMs > this.#context.eventTime.nowMs) {
      this.#held.set(id, { results, sinceMs })
      this.nextDeadlineMs = Math.min(this.nextDeadlineMs, untilMs)
      return
    }
    const fresh = results.filter((result) => freshness.isFresh(result))
    if (fresh.length === 0 && results.length > 0) this.#explainMiss(job)
    if (fresh.length > 0) this.#deps.directJobRecorder.resume(job, { isHit: true })
    this.#use(job, fresh)
  }

  /** Re-evaluates the postponed cache lookups if a worker has reported or a deadline has passed. */
  resume(): void {
    if (this.#held.size === 0) return
    const { version } = this.#deps.freshness
    if (version === this.#version && this.#context.eventTime.nowMs < this.nextDeadlineMs) return
    this.#version = version
    const held = [...this.#held]
    this.#held.clear()
    this.nextDeadlineMs = Number.POSITIVE_INFINITY
    for (const [id, { results, sinceMs }] of held) this.lookedUp(id, results, sinceMs)
  }

  #waitMsFor(results: readonly ActionResult[]): number {
    const verdicts = results.map((result) => this.#deps.freshness.judge(result))
    if (verdicts.includes('fresh')) return 0
    if (verdicts.includes('scanning')) return WAIT_MS.scanning
    return verdicts.includes('returning') ? WAIT_MS.returning : 0
  }

  #explainMiss({ waiters }: Job): void {
    for (const { request } of waiters)
      if (!request.notices.includes(STALE_NOTICE)) this.#context.notice(request, STALE_NOTICE)
  }

  #use(job: Job, results: readonly ActionResult[]): void {
    const passedOver: ActionResult[] = []
    for (const result of results) {
      const takers = [...job.waiters].filter((step) => this.#deps.steps.mayUse(step, result))
      if (takers.length === 0) passedOver.push(result)
      const few = takers.filter((step) => votesWantedBy(step) <= 1)
      this.#deps.resultAssigner.assignAll(job, few, result, true)
      this.#deps.verify.lookedUp(job, new Set(takers), result)
    }
    if (results.length === 0) this.#deps.knownFailures.failWaiters(job)
    if (job.waiters.size === 0) return
    job.passedOver = passedOver
    job.waitingSinceMs = this.#context.eventTime.nowMs
    this.#context.enqueue(job)
  }

  /** Applies another coordinator's results to local steps that wait for the same jobs. */
  found(told: readonly ActionResult[]): void {
    for (const result of this.#trusted(told))
      if (this.#deps.freshness.isFresh(result)) this.#found(result)
  }

  #found(result: ActionResult): void {
    const { userland, builder, jobKey: key } = result
    for (const job of [...(this.#context.state.openJobs.get(key) ?? [])]) {
      if (job.phase === 'lookup' || !acceptsCachedResult(job)) continue
      if (!this.#hasEnvironmentOf(job, result)) continue
      const takers = [...job.waiters].filter(
        (step) =>
          !step.rebuild &&
          votesWantedBy(step) <= 1 &&
          userlandSuitsStep(userland, builder.system, step) &&
          this.#deps.steps.isServed(step, builder.system, userland),
      )
      this.#deps.resultAssigner.assignAll(job, takers, result, true)
      if (takers.length === 0 || job.waiters.size > 0) continue
      for (const attempt of job.attempts)
        if (isAttemptLive(attempt))
          this.#deps.attempts.end(attempt, 'superseded', `${builder.name} was first`)
    }
  }
}
