/**
 * Decides which jobs are "cleared": their client may send them directly to a slot. Also moves such jobs back to the
 * scheduler's queue.
 *
 * A job is cleared only to the session whose step created it, so a restarted root chooses the same one.
 *
 * **Invariant:** a cleared action is not queued while a slot may be running it unreported.
 */
import { DeadlineQueue } from '../../base/indexed-heap.ts'
import { isRemoteAction } from '../../wire/jobs/remote-action.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { Event } from '../state/events.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { slotKindOfStep } from '../state/make-slot.ts'
import {
  holdOf,
  holdOfStep,
  isAttemptLive,
  unfinishedStepsOf,
  type Job,
  type Step,
} from '../state/model.ts'
import { slotsOf, type SlotDemand, type Sessions } from './sessions.ts'
import type { SlotProvisioner } from './slot-provisioner.ts'
import type { PoisonJobs } from './poison.ts'

/** If a direct job is shared with other requests, they wait this long for its client to start it. */
const SHARED_MS = 10_000
/** A job with no declared memory that was measured above this size gets its own lease instead of a slot. */
const LEARNT_BYTES_MAX = 2 ** 30

/** Pause on new slots after the root takes back a direct job, which may still be in flight to a worker or queued there. */
const IN_FLIGHT_MS = 5_000

interface Deps {
  readonly poison: PoisonJobs
  readonly sessions: Sessions
  readonly slotSupply: SlotProvisioner
  readonly queues: JobClassQueues
}

/** Whether the job may have side effects, as remote actions and uncached jobs can. Compiles are safe to repeat. */
export const mustRunOnce = (job: Job): boolean => job.isPrivate || isRemoteAction(job.resolved)

export class DirectJobAdmission {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #shared = new DeadlineQueue<Job>()

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    return this.#shared.nextMs
  }

  tick(): void {
    for (const job of this.#shared.takeDue(this.#context.eventTime.nowMs))
      this.#context.marks.jobs.add(job)
  }

  /** After a restart, assumes that any eligible job may be running in a slot, since which were allowed is not journaled. */
  recover(): void {
    const { state, marks } = this.#context
    const { sessions } = this.#deps
    for (const request of state.active)
      for (const { session, job } of unfinishedStepsOf(request)) {
        if (session !== undefined) sessions.open(request, session)
        const demand = job && this.#demandFor(job)
        if (job === undefined || demand === undefined) continue
        marks.requests.add(demand.request)
        if (job.attempts.length === 0 || runsInSlot(job)) sessions.demandOf.set(job, demand)
      }
  }

  /** Moves jobs that the client has returned to the scheduler's queue. */
  returned({ request, session, names }: Extract<Event, { type: 'returned' }>): void {
    const steps = this.#context.state.requests.get(request)?.steps
    for (const name of names) {
      const step = steps?.get(name)
      if (step?.session?.id === session) this.#makeDurable(step)
    }
  }

  #makeDurable(step: Step): void {
    const { request, derivation, job, isDurable, phase } = step
    step.isDurable = true
    if (isDurable || phase !== 'open' || job === undefined) return
    const names = { request: request.wire.id, derivation: derivation.name }
    this.#context.fact({ type: 'joined', ...names, job: job.id, key: job.key, isDurable: true })
  }

  #demandFor(job: Job): SlotDemand | undefined {
    const step = this.#context.state.steps.get(job.id)
    const shape = step?.session && slotKindOfStep(step)
    return step && shape && this.#deps.sessions.demandFor(step, shape)
  }

  /** Re-evaluates a changed job. Returns true if it waits for its client or for slots, and must not be queued. */
  look(job: Job): boolean {
    const { sessions } = this.#deps
    const demand = sessions.demandOf.get(job)
    if (demand === undefined) return this.#clear(job)
    sessions.marked.add(demand)
    if (job.phase === 'lookup') return false
    if (job.phase === 'waiting' && job.attempts.length === 0) {
      const isReturned = this.#context.state.steps.get(job.id)?.isDurable === true
      if (this.#staysDirect(job, demand)) return true
      if (!isReturned && demand.cleared.has(job) && mustRunOnce(job))
        demand.durableUntilMs = Math.max(
          demand.durableUntilMs,
          this.#context.eventTime.nowMs + IN_FLIGHT_MS,
        )
      if (this.#isFenced(job, demand)) return true
    }
    this.#withhold(job, demand)
    demand.fenced.delete(job)
    job.shape = undefined
    if (runsInSlot(job)) demand.running.add(job)
    else {
      demand.running.delete(job)
      sessions.demandOf.delete(job)
    }
    return false
  }

  #clear(job: Job): boolean {
    if (job.phase !== 'waiting' || job.attempts.length > 0) return false
    const [step] = job.waiters
    if (step?.session === undefined || step.id !== job.id || step.isDurable) return false
    if (step.request.inParts?.isOpen !== true || holdOfStep(step) !== undefined) return false
    const { sessions, slotSupply, queues } = this.#deps
    if (this.#deps.poison.deathsOf(job.key).length > 0) return false
    const isLarge =
      step.derivation.needs.memoryBytes === 0 &&
      queues.estimateOf(job).memoryBytes > LEARNT_BYTES_MAX
    const demand = isLarge || hasOrders(job) ? undefined : this.#demandFor(job)
    if (demand === undefined || !slotSupply.isServed(demand)) return false
    queues.remove(job)
    sessions.demandOf.set(job, demand)
    return this.look(job)
  }

  #staysDirect(job: Job, demand: SlotDemand): boolean {
    const { nowMs } = this.#context.eventTime
    const [step, ...others] = job.waiters
    if (step?.id !== job.id || step.isDurable) return false
    const sinceMs = demand.cleared.get(job) ?? nowMs
    const isHeld = holdOf(job) !== undefined
    const isShared = others.some(({ request }) => request !== step.request)
    const isBetterQueued = hasOrders(job) || (isShared && nowMs >= sinceMs + SHARED_MS)
    if (
      !this.#deps.slotSupply.isServed(demand) ||
      others.some((other) => slotKindOfStep(other) !== demand.shape) ||
      (!isHeld && holdOfStep(step) !== undefined) ||
      (isBetterQueued && (!mustRunOnce(job) || demand.serving.size === 0))
    ) {
      this.#makeDurable(step)
      return false
    }
    job.shape = demand.shape
    if (isHeld) this.#withhold(job, demand)
    else {
      if (isShared && nowMs < sinceMs + SHARED_MS) this.#shared.set(job, sinceMs + SHARED_MS)
      if (!isBetterQueued) demand.like = step
      demand.cleared.set(job, sinceMs)
    }
    for (const waiter of job.waiters) this.#context.show(waiter)
    return true
  }

  #withhold(job: Job, { cleared }: SlotDemand): void {
    this.#shared.delete(job)
    if (cleared.delete(job)) for (const step of job.waiters) this.#context.show(step)
  }

  /** Takes back the slots that may be running the job. Returns true until each has ended or reported another job. */
  #isFenced(job: Job, demand: SlotDemand): boolean {
    if (!mustRunOnce(job)) return false
    this.#withhold(job, demand)
    let slots = demand.fenced.get(job)
    if (slots === undefined) {
      const alike = demand.session.demands.values().filter(({ shape }) => shape === demand.shape)
      slots = new Set([demand, ...alike].flatMap(slotsOf).filter(isAttemptLive))
      demand.fenced.set(job, slots)
      for (const slot of slots) this.#deps.slotSupply.recall(slot)
    }
    return slots.size > 0
  }

  /** Returns whether the client may send the job to a slot; undefined during lookup, while in a slot, or once ended. */
  verdictOf({ job, phase, id }: Step): 'cleared' | 'withheld' | undefined {
    if (phase !== 'open' || job === undefined || job.phase === 'lookup') return undefined
    if (job.id !== id) return 'withheld'
    if (runsInSlot(job)) return undefined
    return this.#deps.sessions.demandOf.get(job)?.cleared.has(job) === true ? 'cleared' : 'withheld'
  }
}

const runsInSlot = ({ attempts }: Job): boolean =>
  attempts.some((attempt) => attempt.inSlot !== undefined && isAttemptLive(attempt))

/** Whether a user has overridden the job's priority or CPU count, which a shared slot cannot honour. */
const hasOrders = ({ waiters }: Job): boolean =>
  waiters.values().some(({ boost, slots }) => boost !== undefined || slots !== undefined)
