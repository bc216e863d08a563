/** Queues waiting jobs, schedules their retries, and fails them when they time out. */
import { formatDuration } from '../../base/units.ts'
import { DeadlineQueue } from '../../base/indexed-heap.ts'
import { QUEUE_WAIT_MS_DEFAULT } from '../../wire/api/api.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { AttemptFinisher } from '../work/attempts.ts'
import type { RequestFinisher } from '../work/requests.ts'
import { waitLimitOf, type JobClassQueues } from '../queue/queue.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { BuildVerifier } from '../work/verify.ts'
import type { StepJobLinker } from '../work/steps.ts'
import type { PoisonJobs } from '../work/poison.ts'
import type { JobRefusalTracker } from '../nodes/refusals.ts'
import type { JobClassAnnouncer } from '../tree/job-class-announcer.ts'
import { spaceLimitOf, SpaceWaits } from './space-waits.ts'
import type { UserlandUnbinder } from './unbinding.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import { describeNodeMismatch } from '../match/match.ts'
import {
  failureOf,
  holdOf,
  isAttemptLive,
  waitingSinceOf,
  type Job,
  type Step,
} from '../state/model.ts'
import type { Requirement } from '../state/requirement.ts'
import { isAuditJob } from '../state/verification-history.ts'
import { canShareJob } from '../match/userlands.ts'
import { requirementOf } from '../match/requirements.ts'
import type { SlotProvisioner } from '../work/slot-provisioner.ts'
import type { DirectJobRecorder } from '../work/direct-job-recorder.ts'
import type { DirectJobAdmission } from '../work/direct-job-admission.ts'

/** Delay before cancelling a running job that no step needs any more. */
const ABANDON_MS = 2_000
/** Default time that a job may wait for a node before it fails. */
export const QUEUE_WAIT_MS_MAX = QUEUE_WAIT_MS_DEFAULT
/** Grace period for adding a node before an unsatisfiable job fails, unless its request sets a wait limit. */
export const UNSATISFIABLE_TIMEOUT_MS = 5 * 60_000

interface Deps {
  readonly waitingClasses: JobClassAnnouncer
  readonly directJobAdmission: DirectJobAdmission
  readonly directJobRecorder: DirectJobRecorder
  readonly slotSupply: SlotProvisioner
  readonly attempts: AttemptFinisher
  readonly requests: RequestFinisher
  readonly queues: JobClassQueues
  readonly builders: BuilderAvailability
  readonly verify: BuildVerifier
  readonly steps: StepJobLinker
  readonly poison: PoisonJobs
  readonly refusals: JobRefusalTracker
  readonly unbinding: UserlandUnbinder
  readonly placementIndex: NodePlacementIndex
}

/** Returns the error of an attempt whose job no step waits for. */
function abandonedText({ shownBy }: Job): string {
  const step = [...shownBy].at(-1)
  const by = step?.phase === 'cancelled' ? step.cancelledBy : undefined
  return by === undefined ? 'nobody needs it any more' : `cancelled by ${by}`
}

export class WaitingJobs {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Jobs in retry backoff. */
  readonly #delayed = new DeadlineQueue<Job>()
  readonly #abandoned = new DeadlineQueue<Job>()
  /** Jobs that no known node can ever run, with the time when they fail. */
  readonly #hopeless = new DeadlineQueue<Job>()
  readonly #spaceWaits: SpaceWaits

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
    this.#spaceWaits = new SpaceWaits(context, deps.queues, deps.requests, deps.waitingClasses)
  }

  get shortageVisitCount(): number {
    return this.#spaceWaits.visitCount
  }

  get nextDeadlineMs(): number {
    return Math.min(this.#delayed.nextMs, this.#abandoned.nextMs, this.#hopeless.nextMs)
  }

  tick(): void {
    const { nowMs } = this.#context.eventTime
    for (const job of this.#abandoned.takeDue(nowMs))
      for (const attempt of job.attempts)
        if (isAttemptLive(attempt))
          this.#deps.attempts.end(attempt, 'cancelled', abandonedText(job))
    for (const job of this.#hopeless.takeDue(nowMs)) this.#endHopeless(job)
    for (const job of this.#delayed.takeDue(nowMs)) this.#context.marks.jobs.add(job)
  }

  /** Refreshes the queues and fails jobs that have waited too long. */
  sweep(): void {
    const { eventTime } = this.#context
    const { queues } = this.#deps
    queues.sweep()
    for (const job of queues.takeOverdue(eventTime.nowMs)) this.#giveUp(job)
    this.#spaceWaits.sweep()
  }

  /** Fails those of the job's waiters whose wait limit has expired. */
  #giveUp(job: Job): void {
    if (job.slot !== undefined) this.#deps.slotSupply.overdue(job)
    else if (job.phase === 'waiting')
      for (const step of [...job.waiters]) {
        const limitMs = waitLimitOf(step)
        if (this.#context.eventTime.nowMs - waitingSinceOf(step, job) < limitMs) continue
        const text = `${step.derivation.name} waited ${formatDuration(limitMs)} for a node`
        this.#deps.requests.fail(step, failureOf(step, 'MESH0302', text))
      }
    this.#deps.queues.waitOn(job)
  }

  /** Fails those of the job's waiters that no known node can run. */
  #endHopeless(job: Job): void {
    if (job.phase !== 'waiting' || job.waiters.size === 0) return
    const { isRecovering, nodes } = this.#context
    const { steps, requests } = this.#deps
    // No job counts as unsatisfiable until at least one worker has been seen.
    const isKnown = [...nodes.values()].some(({ environments }) => environments.length > 0)
    if (isKnown && !isRecovering)
      for (const step of [...job.waiters]) {
        if (step.request.wire.waitLimitMs !== undefined || steps.isPossible([step])) continue
        const reason = this.#misfitOf(job, step)
        const text = `${reason}; nobody who could was seen for ${formatDuration(UNSATISFIABLE_TIMEOUT_MS)}`
        requests.fail(step, failureOf(step, 'MESH0301', text))
      }
    this.#context.marks.jobs.add(job)
  }

  /** Returns the step's total wait limit, and its deadline on the coordinator's clock. */
  patienceOf(step: Step): { readonly limitMs: number; readonly untilMs: number } {
    const { job, request } = step
    const limitMs = waitLimitOf(step)
    const untilMs = (job === undefined ? 0 : waitingSinceOf(step, job)) + limitMs
    const spaceMs = this.#spaceWaits.deadlineOf(step) ?? Infinity
    if (spaceMs < untilMs) return { limitMs: spaceLimitOf(step), untilMs: spaceMs }
    const hopelessMs = job === undefined ? undefined : this.#hopeless.timeOf(job)
    return hopelessMs === undefined || request.wire.waitLimitMs !== undefined
      ? { limitMs, untilMs }
      : { limitMs: UNSATISFIABLE_TIMEOUT_MS, untilMs: Math.min(untilMs, hopelessMs) }
  }

  #misfitOf(job: Job, step: Step): string {
    return (
      this.#deps.builders.reasonOf(job)?.text ??
      describeNodeMismatch(requirementOf([step]), [...this.#context.nodes.values()]).text
    )
  }

  /** Re-evaluates a changed job: abandons it, resolves it with a result, or queues it. */
  look(job: Job): void {
    if (job.slot !== undefined) return this.#deps.slotSupply.look(job)
    if (job.phase !== 'lookup') this.#deps.directJobRecorder.resume(job)
    if (this.#deps.directJobAdmission.look(job)) return this.#hopeless.delete(job)
    if (job.waiters.size === 0) {
      this.#deps.queues.remove(job)
      this.#delayed.delete(job)
      this.#hopeless.delete(job)
      this.#abandon(job)
      return
    }
    this.#abandoned.delete(job)
    if (job.votesWanted > 1) this.#deps.verify.settle(job)
    if (job.phase === 'waiting') this.#place(job)
    else this.#hopeless.delete(job)
  }

  /** Queues, delays or holds a waiting job according to its current state. */
  #place(job: Job): void {
    // Audits are never queued; they start immediately or not at all.
    if (job.waiters.size === 0 || isAuditJob(job)) return
    if (job.notBeforeMs > this.#context.eventTime.nowMs) {
      this.#deps.queues.remove(job)
      this.#delayed.set(job, job.notBeforeMs)
      return
    }
    this.#delayed.delete(job)
    if (job.waiters.size > 1) this.#detachDiverged(job)
    // The job's steps may by now be able to share a running job with the same key.
    for (const step of [...job.waiters])
      if (this.#deps.steps.runningJobFor(step, job.key) !== undefined) this.#detach(step)
    const asked = this.#sift(job)
    if (job.phase !== 'waiting' || job.waiters.size === 0 || this.#deps.poison.stop(job)) return
    // Dequeue a job that a user has put on hold; it is requeued when the hold is released.
    if (holdOf(job) !== undefined) this.#deps.queues.remove(job)
    else {
      this.#deps.refusals.mark(job)
      this.#deps.queues.put(job, asked)
    }
    for (const step of job.waiters) this.#context.show(step)
  }

  /** Moves waiters to another job if their userland is no longer compatible with the other waiters'. */
  #detachDiverged(job: Job): void {
    // The userland is bound per request, so comparing one step of each request suffices.
    const staying = new Map<Step['request'], Step>()
    for (const step of [...job.waiters]) {
      if (staying.values().every((other) => canShareJob(step, other)))
        staying.set(step.request, step)
      else this.#detach(step)
    }
    // Give a step its own job if sharing one would exclude every node with all the programs that its request needs.
    for (const step of this.#deps.steps.shortOfPrograms([...job.waiters]))
      if (job.waiters.size > 1) this.#detach(step)
  }

  /**
   * Returns the waiters' combined requirement if known nodes can satisfy it. Otherwise splits off each waiter that is
   * satisfiable alone, fails unsatisfiable `noWait` waiters, and returns undefined.
   */
  #sift(job: Job): Requirement | undefined {
    if (job.waiters.size === 0) return undefined
    const asked = requirementOf(job.waiters)
    if (this.#deps.builders.areEnough([...job.waiters], job, asked)) {
      this.#hopeless.delete(job)
      return asked
    }
    if (!this.#hopeless.has(job))
      this.#hopeless.set(job, this.#context.eventTime.nowMs + UNSATISFIABLE_TIMEOUT_MS)
    for (const step of [...job.waiters]) {
      if (!job.waiters.has(step)) continue
      if (this.#deps.steps.isPossible([step])) {
        if (job.waiters.size > 1) this.#detach(step)
        continue
      }
      step.request.unmatched = asked
      if (
        step.request.wire.noWait &&
        !this.#context.isRecovering &&
        !this.#context.isRelayReturning &&
        !this.#deps.unbinding.isEnding(job, [step]) &&
        !this.#deps.unbinding.isStartingOver(step)
      ) {
        this.#deps.requests.fail(step, failureOf(step, 'MESH0301', this.#misfitOf(job, step)))
      }
    }
    return undefined
  }

  /** Moves the step to a compatible job, preserving its time spent waiting. */
  #detach(step: Step): void {
    const sinceMs = step.job === undefined ? undefined : waitingSinceOf(step, step.job)
    this.#deps.steps.reopen(step)
    this.#deps.steps.open(step)
    const { job } = step
    if (job === undefined || sinceMs === undefined) return
    step.joinedMs = sinceMs
    if (job.waiters.size === 1) job.waitingSinceMs = sinceMs
  }

  /** Schedules cancellation of the job's attempts, unless a step needs the job again first. */
  #abandon(job: Job): void {
    if (job.phase === 'closed' || this.#abandoned.has(job) || !job.attempts.some(isAttemptLive))
      return
    this.#abandoned.set(job, this.#context.eventTime.nowMs + ABANDON_MS)
  }

  /** Marks jobs for re-evaluation that no node can run any more, or that one can run again. */
  refresh(): void {
    const { queues, placementIndex } = this.#deps
    for (const jobClass of [...queues.all]) {
      const isLikely = placementIndex.isLikely(jobClass.requirement)
      if (isLikely && this.#hopeless.size === 0) continue
      for (const { job } of [...jobClass.all()]) {
        const isOutdated = isLikely
          ? this.#hopeless.has(job)
          : jobClass.fickle.has(job) || !this.#hopeless.has(job)
        if (job.phase === 'waiting' && isOutdated) this.#context.marks.jobs.add(job)
      }
    }
  }
}
