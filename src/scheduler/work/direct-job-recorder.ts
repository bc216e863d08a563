/** Records the jobs that workers report from their slots as ordinary attempts. */
import { actionDigest, makeAction } from '../../wire/jobs/action.ts'
import type { SlotJob } from '../../wire/work/slot-leases.ts'
import { fingerprintOfUserland, userlandSuitsStep } from '../match/userlands.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { ReportedDirectJob } from '../state/events.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { slotKindOfStep } from '../state/make-slot.ts'
import {
  isAttemptLive,
  executingNodeOf,
  type Attempt,
  type Job,
  type Step,
} from '../state/model.ts'
import { bindUserland } from './bind.ts'
import { mustRunOnce } from './direct-job-admission.ts'
import { isResultOfAttempt, type AttemptOutcomeHandler } from './outcomes.ts'
import type { SlotDemand, Sessions } from './sessions.ts'
import type { SlotProvisioner } from './slot-provisioner.ts'
import type { UnrecordedJobs } from './unrecorded-jobs.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { isCacheable } from '../state/credentials.ts'
import { dependsOnSandbox } from '../../wire/jobs/sandbox-revision.ts'
import { sandboxOfAttempt } from '../match/sandboxes.ts'

/** Maximum number of attempts per job; reports of further ones are ignored. */
const ATTEMPTS_MAX = 32
/** After a cancel, the workers have this long to report the jobs that they had finished. */
const AFTER_CANCEL_MS = 10_000

interface Deps {
  readonly sessions: Sessions
  readonly slotSupply: SlotProvisioner
  readonly outcomes: AttemptOutcomeHandler
  readonly queues: JobClassQueues
  readonly unrecorded: UnrecordedJobs
}

export class DirectJobRecorder {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Processes a worker's job reports, ignoring those for slots that it does not run. */
  take(peerId: string, jobs: readonly ReportedDirectJob[]): void {
    const { state } = this.#context
    const { sessions, unrecorded } = this.#deps
    for (const reported of jobs) {
      this.#cacheAfterCancel(peerId, reported)
      const slot = state.attempts.get(reported.slot) ?? state.stoppedSlots.get(reported.slot)
      if (slot?.job.slot === undefined || executingNodeOf(slot).peerId !== peerId) continue
      const demand = sessions.demandOf.get(slot.job)
      if (demand !== undefined && state.attempts.has(slot.id)) this.#takeOne(demand, slot, reported)
      unrecorded.note(slot, reported, demand?.session)
    }
  }

  #takeOne(demand: SlotDemand, slot: Attempt, reported: ReportedDirectJob): void {
    demand.reportedAtMs = this.#context.eventTime.nowMs
    const step = stepOf(demand, reported.name)
    const { early } = demand.session
    if (step !== undefined && !this.#isEarly(step)) this.#record(step, slot, reported)
    else if (early.get(reported.name)?.reported.result === undefined)
      early.setNewest(reported.name, { slot, reported })
    if (reported.isLast === true) this.#deps.slotSupply.startsNothing(demand, slot)
  }

  /** Caches a result that arrives just after its request was cancelled, so that the next build gets a hit. */
  #cacheAfterCancel(peerId: string, { slot: id, name, finished, result }: ReportedDirectJob): void {
    if (result === undefined || finished?.outcome.kind !== 'built') return
    const { state, eventTime } = this.#context
    const slot = state.attempts.get(id) ?? state.stoppedSlots.get(id)
    const like = slot?.job.slot?.like
    if (slot === undefined || like?.request.state !== 'cancelled') return
    const { steps, endedAtWall = 0 } = like.request
    if (slot.state === 'lost' || executingNodeOf(slot).peerId !== peerId) return
    const step = eventTime.wallMs > endedAtWall + AFTER_CANCEL_MS ? undefined : steps.get(name)
    if (step?.phase !== 'cancelled' || slotKindOfStep(step) !== slotKindOfStep(like)) return
    const { job } = step
    if (
      job?.phase !== 'closed' ||
      !isCacheable(job) ||
      job.attempts.some((one) => one.state === 'done')
    )
      return
    if (!userlandSuitsStep(slot.userland, slot.system, step)) return
    if (!isActionIn(slot, job, result.action)) return
    if (!isResultOfAttempt({ id: finished.attempt, action: result.action, job }, result)) return
    job.keepsCached = true
    this.#context.ask({ type: 'commit', peerId, result, signed: finished.outcome.result })
  }

  /** Whether a worker's report must wait for the step's cache lookup. After a restart, jobs with side effects never do. */
  #isEarly({ phase, job }: Step): boolean {
    if (job?.phase !== 'lookup') return phase === 'blocked'
    return !mustRunOnce(job) || !this.#deps.sessions.demandOf.has(job)
  }

  /** Applies worker reports deferred during the job's cache lookup. After a hit, only successes count, and are not cached. */
  resume(job: Job, { isHit } = { isHit: false }): void {
    for (const step of job.waiters) {
      const { name } = step.derivation
      const session = this.#deps.sessions.find(step.request, step.session)
      const found = session?.early.get(name)
      if (found === undefined) continue
      session?.early.delete(name)
      const { slot, reported } = found
      if (isHit ? reported.result === undefined : !reported.finished && !isAttemptLive(slot))
        continue
      job.keepsCached = isHit
      this.#record(step, slot, reported)
      this.#deps.unrecorded.note(slot, reported, session)
    }
  }

  /** Whether the worker is to stop a job that it has reported as running. */
  isUnwanted({ slot: id, name, running }: SlotJob): boolean {
    const { attempts } = this.#context.state
    const attempt = running && attempts.get(running.attempt)
    if (attempt !== undefined) return attempt.state === 'cancelled'
    if (running !== undefined && this.#deps.unrecorded.isRefused(running.attempt)) return true
    const slot = attempts.get(id)
    const demand = slot && this.#deps.sessions.demandOf.get(slot.job)
    if (demand === undefined) return false
    return demand.session.requests.size === 0 || stepOf(demand, name)?.phase === 'cancelled'
  }

  #record(step: Step, slot: Attempt, reported: ReportedDirectJob): void {
    const { state, nodes } = this.#context
    const { running, finished, result } = reported
    const id = (finished ?? running)?.attempt
    const node = nodes.get(slot.node.peerId)
    if (id === undefined || node === undefined) return
    if (!state.attempts.has(id)) this.#grant(id, step, slot, reported)
    const attempt = state.attempts.get(id)
    if (
      attempt?.inSlot !== slot.id ||
      attempt.job.key !== reported.jobKey ||
      !isAttemptLive(attempt)
    )
      return
    attempt.runner = slot.runner
    attempt.confirmed = true
    if (finished !== undefined) {
      // Detach the attempt first: processing a failure may take longer than the slot lives.
      slot.job.slot?.running.delete(attempt)
      this.#deps.outcomes.finish(node, { ...finished, runner: slot.runner }, result)
    } else if (running !== undefined) {
      if (attempt.state !== running.phase || running.fetched !== undefined)
        for (const waiter of attempt.job.waiters) this.#context.show(waiter)
      attempt.state = running.phase
      attempt.phases = running.phases
      attempt.waitsFor = running.waitsFor
      attempt.fetched = running.fetched
    }
  }

  /** Journals a reported direct job as an attempt, if the root itself could have granted that action to the worker. */
  #grant(id: string, step: Step, slot: Attempt, reported: ReportedDirectJob): void {
    const { job } = step
    const { node, boot, system, machine, isolation, label, userland } = slot
    const like = slot.job.slot?.like
    if (like === undefined || job?.key !== reported.jobKey || job.waiters.size === 0) return
    if (job.votesWanted > 1 || job.attempts.length >= ATTEMPTS_MAX) return
    const { sessions, queues } = this.#deps
    const demand = sessions.demandOf.get(slot.job)
    if ((job.shape ?? slotKindOfStep(step)) !== (demand?.shape ?? slotKindOfStep(like))) return
    if (!job.waiters.values().every((waiter) => userlandSuitsStep(userland, system, waiter))) return
    const { action } = reported
    if (!isActionIn(slot, job, action)) return
    const { wallMs } = this.#context.eventTime
    queues.remove(job)
    if (demand !== undefined && !sessions.demandOf.has(job)) sessions.demandOf.set(job, demand)
    this.#context.fact({
      type: 'granted',
      job: job.id,
      attempt: id,
      inSlot: slot.id,
      node,
      boot,
      system,
      ...(machine === undefined ? {} : { machine }),
      isolation,
      label,
      action,
      userland,
      cpus: slot.cpus,
      memoryBytes: slot.memoryBytes,
      diskBytes: slot.diskBytes,
      atWall: Math.min(wallMs, Math.max(slot.startedAtWall, reported.startedAtWall)),
    })
    bindUserland(this.#context, job.waiters, system, userland)
    for (const other of this.#context.state.openJobs.get(job.key) ?? [])
      this.#context.marks.jobs.add(other)
  }
}

function isActionIn(slot: Attempt, { resolved }: Job, action: Digest): boolean {
  const { system, machine, userland } = slot
  const fingerprint = fingerprintOfUserland(system, userland)
  const sandbox = dependsOnSandbox(resolved) ? sandboxOfAttempt(slot) : undefined
  return actionDigest(makeAction(resolved, { system, machine }, fingerprint, sandbox)) === action
}

/** Finds the named step in any of the session's requests, preferring an unfinished one. */
function stepOf({ request, session }: SlotDemand, name: string): Step | undefined {
  let step = request.steps.get(name)
  for (const { steps } of session.requests)
    if (step?.phase !== 'open') step = steps.get(name) ?? step
  return step
}
