/** Fails a step at once if its request asks for that, and the builder of the same job has failed lately with the same needs. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { isDownload } from '../../wire/jobs/derivation.ts'
import type { Supplier } from '../../wire/jobs/path-decisions.ts'
import { isPrivateStep } from '../queue/path-questions.ts'
import {
  allJobsOfStep,
  executingNodeOf,
  machinesOfAttempt,
  type Attempt,
  type Job,
  type Step,
} from '../state/model.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { OWN_FAILURES } from '../state/verification-history.ts'
import { userlandSuitsStep } from '../match/userlands.ts'
import type { CacheFreshnessChecker } from './freshness.ts'
import type { StepJobLinker } from './steps.ts'

const KNOWN_FAILURES_MAX = 50_000
const NEEDS_PER_KEY_MAX = 8
/** The exit codes of SIGHUP, SIGINT, SIGKILL and SIGTERM, which usually come from the machine or its operator. */
const KILLED = new Set([129, 130, 137, 143])
/** A builder reports the trouble of its processes only in its log. A false match costs one more build. */
const MACHINE_TROUBLE = [
  /no space left|quota exceeded|input\/output error|\bI\/O error/i,
  /cannot allocate|out ?of ?memory|memory exhausted|memory allocation|bad_alloc|MemoryError/i,
  /resource temporarily unavailable|too many open files/i,
  /\b(?:Killed|Terminated|SIGKILL|SIGTERM)\b/,
  /\bsignal:? (?:9|15|killed|terminated)\b|\b(?:error|code|status)[ :=]+(?:137|143)\b/i,
]

export class KnownFailures {
  readonly #context: SchedulerContext
  readonly #steps: StepJobLinker
  readonly #freshness: CacheFreshnessChecker
  /** The id of the step that failed last, by job key and needs. A failure is known for as long as its request is kept. */
  readonly #byKey = new BoundedMap<Digest, BoundedMap<string, string>>(KNOWN_FAILURES_MAX)

  constructor(context: SchedulerContext, steps: StepJobLinker, freshness: CacheFreshnessChecker) {
    this.#freshness = freshness
    this.#context = context
    this.#steps = steps
  }

  recover(): void {
    for (const { failedCount, steps } of this.#context.state.requests.values())
      if (failedCount > 0) for (const step of steps.loaded()) this.add(step)
  }

  add(step: Step): void {
    const attempt = failedAttemptOf(step)
    if (attempt === undefined) return
    const { key } = attempt.job
    const byNeeds = this.#byKey.get(key) ?? new BoundedMap<string, string>(NEEDS_PER_KEY_MAX)
    byNeeds.setNewest(needsIdOf(step), step.id)
    this.#byKey.setNewest(key, byNeeds)
  }

  forget({ key }: Job): void {
    this.#byKey.delete(key)
  }

  /** Fails those waiters of a job without a cached result that skip known failures. A retry always builds. */
  failWaiters(job: Job): void {
    for (const [needs, id] of [...(this.#byKey.get(job.key) ?? [])])
      this.#failLike(
        this.#context.state.steps.get(id),
        [...job.waiters].filter((step) => needsIdOf(step) === needs),
      )
  }

  #failLike(failed: Step | undefined, waiters: readonly Step[]): void {
    const attempt = failed && failedAttemptOf(failed)
    if (failed?.failure === undefined || attempt === undefined || !this.#stillHolds(attempt)) return
    const { endedAtWall = 0, system, userland, log } = attempt
    const ageMs = this.#context.eventTime.wallMs - endedAtWall
    for (const step of waiters) {
      const { id: request, knownFailuresMs = 0 } = step.request.wire
      if (knownFailuresMs === 0 || ageMs > knownFailuresMs || allJobsOfStep(step).length > 1)
        continue
      if (isPrivateStep(failed) && !isSameUser(step.request.wire, failed.request.wire)) continue
      if (!userlandSuitsStep(userland, system, step)) continue
      if (!this.#steps.isServed(step, system, userland)) continue
      const { name } = step.derivation
      const { code, message, logTail } = failed.failure
      const node = executingNodeOf(attempt).name
      const when = new Date(endedAtWall).toISOString().replace(/\.\d+Z$/, 'Z')
      const text = `not built, since it failed on ${node} at ${when} as ${failed.id} (${code}: ${message.slice(0, 2048)})`
      this.#context.fact({
        type: 'failed',
        request,
        derivation: name,
        failure: {
          job: step.id,
          name,
          code: 'MESH0410',
          message: text.toWellFormed(),
          node,
          logTail,
        },
        ...(log && { log }),
      })
    }
  }

  /** A failure is trusted like a result of the same attempt: no machine of it is revoked, and the files are the same. */
  #stillHolds(attempt: Attempt): boolean {
    const { userland, startedAtWall, endedAtWall = startedAtWall } = attempt
    const builder = executingNodeOf(attempt)
    const { revoked } = this.#context.state.nodeFacts
    if (machinesOfAttempt(attempt).some((peerId) => revoked.has(peerId))) return false
    const usage = { wallMs: endedAtWall - startedAtWall }
    return (
      this.#freshness.judge({ userland, builder, endedAtWallMs: endedAtWall, usage }) === 'fresh'
    )
  }
}

const isSameUser = (a: Supplier, b: Supplier): boolean => a.user === b.user && a.holder === b.holder

/** A builder can notice its needs, although they are no part of the job's key. */
function needsIdOf({ derivation }: Step): string {
  const { cpus, memoryBytes, diskBytes, features } = derivation.needs
  return JSON.stringify([cpus.min, cpus.max, memoryBytes, diskBytes, features.toSorted()])
}

/** Returns the step's last attempt if the builder itself failed, and would fail on any machine. */
function failedAttemptOf(step: Step): Attempt | undefined {
  const { phase, failure, job, derivation } = step
  if (phase !== 'failed' || failure === undefined || job === undefined) return undefined
  if (derivation.network || !derivation.sealed || isDownload(derivation) || job.isPrivate)
    return undefined
  if (job.credentials.length > 0 || job.votes.length > 0) return undefined
  // An attempt has the needs of all steps of its job, and the CPUs that a user has set for any.
  const needs = needsIdOf(step)
  if (job.shownBy.values().some((one) => one.slots !== undefined || needsIdOf(one) !== needs))
    return undefined
  const attempt = job.attempts.findLast(({ state }) => state === 'failed')
  const isOwn =
    OWN_FAILURES.includes(failure.code) && !MACHINE_TROUBLE.some((one) => one.test(failure.logTail))
  return isOwn && !KILLED.has(attempt?.exitCode ?? 0) ? attempt : undefined
}
