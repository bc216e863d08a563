/** Keeps one slot queued or granted for each direct job, and tracks slots until they end. */
import { DeadlineQueue } from '../../base/indexed-heap.ts'
import { derivedId } from '../../base/random.ts'
import type { FinishedAttempt } from '../../wire/work/work-messages.ts'
import { requirementOf } from '../match/requirements.ts'
import type { JobRefusalTracker } from '../nodes/refusals.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { makeSlot, slotKindOfStep } from '../state/make-slot.ts'
import { isAttemptLive, type Attempt, type Job, type Request } from '../state/model.ts'
import type { AttemptFinisher } from './attempts.ts'
import { slotsOf, type SlotDemand, type Sessions } from './sessions.ts'

/** A client that leaves a slot unused this long, despite having a job, is presumed gone or unable to reach it. */
const UNUSED_MS = 3_000
/** How long new jobs go through the scheduler's queue after a slot went unused or was refused. */
const DURABLE_MS = 30_000
/** Retry delay after a relay returned a slot for lack of capacity; enough for the relay to report again. */
const RETURNED_MS = 100

interface Deps {
  readonly sessions: Sessions
  readonly queues: JobClassQueues
  readonly builders: BuilderAvailability
  readonly refusals: JobRefusalTracker
  readonly attempts: AttemptFinisher
}

export class SlotProvisioner {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #delayed = new DeadlineQueue<SlotDemand>()
  #madeCount = 0
  #settledVersion = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get nextDeadlineMs(): number {
    return this.#delayed.nextMs
  }

  tick(): void {
    for (const demand of this.#delayed.takeDue(this.#context.eventTime.nowMs))
      this.#deps.sessions.marked.add(demand)
  }

  recover(): void {
    const { state, marks, eventTime } = this.#context
    const { sessions, attempts } = this.#deps
    for (const attempt of state.attempts.values().filter(isAttemptLive)) {
      if (attempt.inSlot !== undefined && !state.attempts.has(attempt.inSlot))
        attempts.end(attempt, 'lost', 'its slot has ended', undefined, 'unheard')
      const like = attempt.job.slot?.like
      const shape = like && slotKindOfStep(like)
      if (like === undefined || shape === undefined) continue
      const demand = sessions.demandFor(like, shape)
      sessions.demandOf.set(attempt.job, demand)
      demand.serving.set(attempt, eventTime.nowMs)
      marks.requests.add(like.request)
    }
  }

  /** Changes when a node connects, disconnects or reports other environments. */
  get #fleetVersion(): number {
    const { fleetVersion, hostFilesVersion } = this.#context.marks
    return fleetVersion + hostFilesVersion
  }

  /** Whether slots can currently be granted for this group of direct jobs. */
  isServed({ like, durableUntilMs, serving, request }: SlotDemand): boolean {
    if (request.inParts?.isOpen !== true || this.#context.eventTime.nowMs < durableUntilMs)
      return false
    return serving.size > 0 || this.#deps.builders.mayEverRun(requirementOf([like]))
  }

  /** Asks the slot to end after its current job. */
  recall({ job, node }: Attempt): void {
    if (job.slot === undefined || job.slot.isRecalled) return
    job.slot.isRecalled = true
    this.#context.tell(node)
    this.look(job)
  }

  /** Handles the end of a slot, as reported by its worker or relay. */
  finished(slot: Attempt, { outcome }: FinishedAttempt): void {
    const { nowMs } = this.#context.eventTime
    const demand = this.#deps.sessions.demandOf.get(slot.job)
    const grantedMs = demand?.serving.get(slot)
    const hasDied = outcome.kind === 'infrastructure' && outcome.died === true
    if (demand !== undefined && grantedMs !== undefined) {
      // A client that still submits jobs is only busy, and the scheduler's queue would cost it more.
      const clearedMs = [...demand.cleared.values()].at(-1) ?? nowMs
      const unusedMs = nowMs - Math.max(grantedMs, clearedMs, demand.reportedAtMs)
      const isUseless =
        outcome.kind === 'returned'
          ? unusedMs >= UNUSED_MS && demand.running.size === 0
          : outcome.kind !== 'cancelled' && !hasDied
      if (isUseless) demand.durableUntilMs = nowMs + DURABLE_MS
      if (slot.state === 'leased') demand.notBeforeMs = nowMs + RETURNED_MS
    }
    const { attempts } = this.#deps
    if (hasDied) attempts.end(slot, 'lost', outcome.message, undefined, 'died')
    else attempts.giveBack(slot, `${slot.node.name} ended its slot`)
  }

  /** Handles a slot's wait timeout. If no slot is serving, its jobs move to the queue, where their own limits apply. */
  overdue(job: Job): void {
    const { nowMs } = this.#context.eventTime
    const demand = this.#deps.sessions.demandOf.get(job)
    job.waitingSinceMs = nowMs
    if (demand === undefined || demand.serving.size > 0) return
    demand.durableUntilMs = nowMs + DURABLE_MS
    this.#deps.sessions.marked.add(demand)
  }

  /** Requeues a slot, or updates its session's lists of slots, after its scheduling state has changed. */
  look(job: Job): void {
    const { sessions, refusals, queues } = this.#deps
    const demand = sessions.demandOf.get(job)
    if (demand === undefined) return
    sessions.marked.add(demand)
    const [slot] = job.attempts
    if (slot === undefined) {
      refusals.mark(job)
      queues.put(job)
      return
    }
    demand.waiting.delete(job)
    demand.session.poolsVersion += 1
    this.#context.showRequest(demand.request)
    if (this.#takesJobs(slot)) {
      demand.leaving.delete(slot)
      if (!demand.serving.has(slot)) demand.serving.set(slot, this.#context.eventTime.nowMs)
      return
    }
    demand.serving.delete(slot)
    if (isAttemptLive(slot)) demand.leaving.add(slot)
    else this.#ended(demand, slot)
  }

  #takesJobs(slot: Attempt): boolean {
    if (!isAttemptLive(slot) || slot.job.slot?.isRecalled === true || slot.isAway) return false
    const node = this.#context.nodes.get(slot.node.peerId)
    // A worker that has not yet reconnected after the root's restart (empty `boot`) still runs jobs in its slots.
    return node === undefined || node.connected || node.boot === ''
  }

  #ended(demand: SlotDemand, slot: Attempt): void {
    demand.leaving.delete(slot)
    this.#deps.sessions.demandOf.delete(slot.job)
    for (const attempt of slot.job.slot?.running ?? [])
      this.#deps.attempts.end(attempt, 'lost', slot.error, undefined, slot.cause ?? 'drained')
    this.startsNothing(demand, slot)
  }

  /** Records that the slot will start no more jobs, so that jobs it might have started can be queued safely. */
  startsNothing({ session, fenced }: SlotDemand, slot: Attempt): void {
    for (const jobs of [fenced, ...session.demands.values().map((other) => other.fenced)])
      for (const [job, slots] of jobs)
        if (slots.delete(slot) && slots.size === 0) this.#context.marks.jobs.add(job)
  }

  /** Requeues a request's waiting slots after its priority has changed. */
  reorder(request: Request): void {
    for (const { demands } of this.#deps.sessions.of(request))
      for (const { waiting } of demands.values())
        for (const job of waiting) this.#context.marks.jobs.add(job)
  }

  recallAll(request: Request): void {
    for (const { demands } of this.#deps.sessions.of(request))
      for (const { serving } of demands.values())
        for (const slot of serving.keys()) this.recall(slot)
  }

  /** Recalls or cancels the slots of an open request that was put on hold or has closed. */
  lookAtRequest(request: Request): void {
    const { sessions, attempts } = this.#deps
    if (request.hold !== undefined) this.recallAll(request)
    if (request.inParts?.isOpen === true) return
    for (const demand of sessions.close(request)) {
      sessions.marked.add(demand)
      const jobs = [...demand.running, ...demand.fenced.keys(), ...demand.cleared.keys()]
      const isNeeded = demand.session.requests.size > 0 || jobs.some((job) => job.waiters.size > 0)
      for (const slot of slotsOf(demand))
        if (isNeeded || request.state !== 'cancelled') this.recall(slot)
        else
          for (const attempt of [...(slot.job.slot?.running ?? []), slot].filter(isAttemptLive))
            attempts.end(attempt, 'cancelled', 'nobody needs it any more')
    }
  }

  settle(): void {
    const { sessions } = this.#deps
    if (this.#settledVersion !== this.#fleetVersion) {
      this.#settledVersion = this.#fleetVersion
      for (const demand of sessions.demands()) {
        sessions.marked.add(demand)
        for (const slot of slotsOf(demand))
          if (this.#takesJobs(slot) !== demand.serving.has(slot)) this.look(slot.job)
      }
    }
    for (let demand = sessions.marked.take(); demand !== undefined; demand = sessions.marked.take())
      this.#supply(demand)
  }

  #supply(demand: SlotDemand): void {
    const { state, marks, eventTime } = this.#context
    const { sessions, queues } = this.#deps
    const { waiting, serving, cleared } = demand
    const isServed = this.isServed(demand)
    if (!isServed) for (const job of cleared.keys()) marks.jobs.add(job)
    const wanted = isServed ? missingSlotsOf(demand) : 0
    for (const job of waiting.size > wanted ? [...waiting].slice(wanted) : []) {
      waiting.delete(job)
      sessions.demandOf.delete(job)
      queues.remove(job)
      state.closeSlot(job)
    }
    if (eventTime.nowMs < demand.notBeforeMs) return this.#delayed.set(demand, demand.notBeforeMs)
    while (waiting.size < wanted) {
      const id = derivedId('j', `slot/${state.epoch}/${(this.#madeCount += 1)}`, 16)
      const job = makeSlot(id, demand.like, serving.size + waiting.size, demand.derivation)
      job.waitingSinceMs = eventTime.nowMs
      state.openSlot(job)
      waiting.add(job)
      sessions.demandOf.set(job, demand)
      marks.jobs.add(job)
    }
  }
}

function missingSlotsOf({ cleared, running, serving, leaving, session }: SlotDemand): number {
  let count = Math.min(cleared.size + running.size, Math.max(1, session.jobCount)) - serving.size
  for (const { job } of leaving)
    if (job.slot?.isRecalled === true && job.slot.running.size > 0) count -= 1
  return Math.max(0, count)
}
