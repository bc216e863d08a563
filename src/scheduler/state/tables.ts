/**
 * Indexes of the coordinator's requests, steps, jobs and attempts. Also applies the implicit consequences of journal
 * records: changing step phases, closing jobs and pruning unreferenced jobs.
 */
import {
  isStepUnfinished,
  isAttemptLive,
  allJobsOfStep,
  type Attempt,
  type Job,
  type Request,
  type Step,
} from './model.ts'
import { updateStepCounts } from './tally.ts'
import { votesWantedBy } from './verification-history.ts'
import { PagedMap } from './paged-map.ts'
import { StepArchive } from './archive.ts'
import { historyKindOf, RequestHistory, type HistoryKind } from './request-history.ts'
import { canDoWithout, hasFailedDependency } from './dependencies.ts'

export class StateTables {
  readonly requests = new Map<string, Request>()
  readonly active = new Set<Request>()
  /** Maps each part id to the request that contains the part. */
  readonly parts = new Map<string, Request>()
  readonly steps = new PagedMap<Step>()
  readonly jobs = new PagedMap<Job>()
  readonly attempts = new PagedMap<Attempt>()
  readonly archive: StepArchive = new StepArchive(this)
  /** Live attempts by the peer id of the node that holds their leases. */
  readonly leases = new Map<string, Set<Attempt>>()
  /** Unclosed jobs by key. A key has several if requests are bound to different userlands or use secrets. */
  readonly openJobs = new Map<string, Set<Job>>()
  /** Finished requests, in order of completion. */
  readonly finished = new Set<Request>()
  /** Finished requests by kind; each kind has its own retention limits. */
  readonly histories: Readonly<Record<HistoryKind, RequestHistory>> = {
    whole: new RequestHistory(),
    large: new RequestHistory(),
    inParts: new RequestHistory(),
  }
  /** Blocked steps with an optional input that has just failed, which may be able to start now. */
  readonly relieved = new Set<Step>()
  /** Number of attempts pruned so far. */
  forgottenCount = 0

  open(job: Job): void {
    this.jobs.set(job.id, job)
    const open = this.openJobs.get(job.key)
    if (open === undefined) this.openJobs.set(job.key, new Set([job]))
    else open.add(job)
  }

  /** Indexes the attempt under its lease holder. Call when it becomes live or its holder changes. */
  lease(attempt: Attempt): void {
    if (attempt.inSlot !== undefined) {
      this.attempts.get(attempt.inSlot)?.job.slot?.running.add(attempt)
      return
    }
    const { peerId } = attempt.node
    const held = this.leases.get(peerId)
    if (held === undefined) this.leases.set(peerId, new Set([attempt]))
    else held.add(attempt)
  }

  /** Undoes `lease`. Call before the attempt ends or its holder changes. */
  unlease(attempt: Attempt): void {
    if (attempt.inSlot !== undefined)
      this.attempts.get(attempt.inSlot)?.job.slot?.running.delete(attempt)
    const held = this.leases.get(attempt.node.peerId)
    held?.delete(attempt)
    if (held?.size === 0) this.leases.delete(attempt.node.peerId)
  }

  finish(request: Request): void {
    this.active.delete(request)
    this.finished.add(request)
    this.historyOf(request).add(request)
  }

  /** Changes the weight of a request, which its history may have counted. */
  addWeight(request: Request, weight: number): void {
    const isFinished = this.finished.has(request)
    this.#leaveHistory(request)
    request.weight += weight
    if (isFinished) this.finish(request)
  }

  historyOf(request: Request): RequestHistory {
    return this.histories[historyKindOf(request)]
  }

  #leaveHistory(request: Request): void {
    this.finished.delete(request)
    this.historyOf(request).delete(request)
  }

  /** Resets the steps to their initial state, and reactivates the request if it had finished. */
  beginAnew(
    request: Request,
    steps: readonly Step[],
    { isPartial }: { readonly isPartial: boolean },
  ): void {
    if (request.state !== 'active') {
      this.unfinish(request)
      request.isPartial = isPartial
      request.endedAtWall = undefined
      request.replicasAtEnd = undefined
      // The original client is no longer waiting for the outputs.
      request.takesCopy = false
    }
    for (const step of steps) {
      step.failure = undefined
      step.rewinds = 0
      step.outputs = undefined
      step.stores.clear()
      step.hasDiverged = false
      step.agreed = 0
      step.builtBy = []
      step.madeAs = undefined
      step.replaced = []
      step.action = undefined
      step.log = undefined
      step.cached = false
      step.isIncomplete = false
      this.settle(step, 'blocked')
    }
    // Skip steps with an input that was lost in the meantime and failed to rebuild.
    for (const step of steps)
      if (step.phase === 'blocked' && hasFailedDependency(step)) this.block(step)
  }

  /** Sets the step's phase and detaches it from its job, which closes if it has no waiters or live attempts left. */
  settle(step: Step, phase: Step['phase']): void {
    setPhase(step, phase)
    const job = step.job
    if (job === undefined) return
    job.waiters.delete(step)
    // The remaining waiters may need fewer verification builds. With no waiters, keep the count for display.
    const wantsAsMany = (waiter: Step): boolean => votesWantedBy(waiter) === job.votesWanted
    if (job.waiters.size > 0 && wantsAsMany(step) && !job.waiters.values().some(wantsAsMany))
      job.votesWanted = Math.max(...[...job.waiters].map(votesWantedBy))
    if (job.waiters.size === 0 && !job.attempts.some(isAttemptLive)) this.close(job)
  }

  /** Makes the step wait for its inputs again, or skips it if one of them has failed. */
  block(step: Step): void {
    const isSkipped = hasFailedDependency(step)
    this.settle(step, isSkipped ? 'skipped' : 'blocked')
    if (isSkipped) this.skipDependents(step)
  }

  /** Skips all blocked transitive dependents. Iterative, since a graph may be deeper than the call stack. */
  skipDependents(failed: Step): void {
    const open = [failed]
    for (let step = open.pop(); step !== undefined; step = open.pop()) {
      for (const dependent of step.dependents) {
        if (dependent.phase !== 'blocked') continue
        if (canDoWithout(dependent, step)) {
          this.relieved.add(dependent)
          continue
        }
        setPhase(dependent, 'skipped')
        open.push(dependent)
      }
    }
  }

  unfinish(request: Request): void {
    request.state = 'active'
    this.active.add(request)
    this.#leaveHistory(request)
  }

  /** Closes a job with no waiters or live attempts. This is implied by other records and not journaled itself. */
  close(job: Job): void {
    job.phase = 'closed'
    const open = this.openJobs.get(job.key)
    // Delete the whole set instead of emptying it, which would make V8 allocate a new table.
    if (open?.size === 1 && open.has(job)) this.openJobs.delete(job.key)
    else open?.delete(job)
    if (job.shownBy.size === 0) this.#forget(job)
  }

  #forget(job: Job): void {
    this.forgottenCount += job.attempts.length
    this.jobs.delete(job.id)
    for (const attempt of job.attempts) {
      this.attempts.delete(attempt.id)
      this.unlease(attempt)
    }
  }

  evict(id: string): void {
    const request = this.requests.get(id)
    if (request === undefined) return
    this.requests.delete(id)
    this.active.delete(request)
    this.#leaveHistory(request)
    for (const part of request.inParts?.partIds ?? []) this.parts.delete(part)
    this.archive.evict(request)
    for (const step of request.steps.loaded()) {
      this.steps.delete(step.id)
      for (const job of allJobsOfStep(step)) {
        job.waiters.delete(step)
        // Keep a job for as long as a step of another request refers to it.
        job.shownBy.delete(step)
        if (job.phase === 'closed' && job.shownBy.size === 0) this.#forget(job)
      }
    }
  }
}

/** Sets a step's phase and updates its request's counts. All phase changes must use this function. */
export function setPhase(step: Step, phase: Step['phase']): void {
  const { request } = step
  request.unsettledCount += Number(isStepUnfinished({ phase })) - Number(isStepUnfinished(step))
  request.failedCount += Number(phase === 'failed') - Number(step.phase === 'failed')
  request.cancelledCount += Number(phase === 'cancelled') - Number(step.phase === 'cancelled')
  step.phase = phase
  if (request.inParts !== undefined) updateStepCounts(request.inParts, step)
}
