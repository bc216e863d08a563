/**
 * Sends a request's jobs directly to the slots that the root has leased to this client. Only a success completes a job
 * here; otherwise it is retried in another slot, or the root reports its outcome.
 */
import type { Clock, Timer } from '../base/clock.ts'
import type { Digest } from '../wire/core/digest.ts'
import type { DirectJobOutcome } from '../wire/api/direct-jobs.ts'
import {
  RETURNED_JOBS_MAX,
  slotKindOf,
  type DirectSessionUpdate,
  type SlotPool,
  type ReturnDirectJobsRequest,
} from '../wire/jobs/direct.ts'
import type { EarlyOutputSink } from '../wire/jobs/compile-action.ts'
import type { JobOutcome, Job, JobApi } from './port.ts'

/** Consecutive cache misses after which idempotent jobs start without waiting for their cache lookup. */
const MISSES_MIN = 8
/** While jobs are this short, each slot has a second one queued at its worker, which hides the round trip. */
const SHORT_MS = 3_000
/** How long a worker gets no jobs after it rejected one (`bounced`) or its connection failed (`lost`). */
const PAUSE_MS = { bounced: 100, lost: 10_000 }
const TRIES_MAX = 4
const RETURN_AGAIN_MS = 1_000

interface Ticket {
  readonly job: Job
  readonly shape: Digest
  state: 'new' | 'cleared' | 'withheld'
  /** Aborts the dispatched job. Cleared when the job may be dispatched again. */
  sent?: AbortController | undefined
  /** Name of the worker whose response is pending. */
  at?: string | undefined
  /** The root's result, if it arrived before the worker's response. */
  reported?: JobOutcome
  tries: number
}

/** Jobs with equal requirements that wait for a slot, by state and in order of arrival. */
type Waiting = Readonly<Record<'new' | 'cleared', Set<Ticket>>>

const countOf = (waiting: Waiting): number => waiting.new.size + waiting.cleared.size

interface Lane {
  pool: SlotPool
  inFlight: number
  pause?: { readonly why: keyof typeof PAUSE_MS; readonly timer: Timer } | undefined
}

interface SessionDeps {
  readonly clock: Clock
  readonly port: () => JobApi
  readonly onBuilt: (name: string, ending: JobOutcome, isReported: boolean) => void
  /** Called when the slots may need more work, so that batched jobs should be sent now. */
  readonly onDemand: () => void
}

export class Session {
  readonly id: string
  /** Id of the request that accepted this session's first batch of jobs. */
  request: string | undefined
  readonly #deps: SessionDeps
  readonly #mayRunTwice: boolean
  readonly #tickets = new Map<string, Ticket>()
  /** Jobs waiting for a slot, by the kind of slot that they need. */
  readonly #waiting = new Map<Digest, Waiting>()
  #lanes = new Map<string, Lane>()
  #missCount = 0
  #openAtLastPart = 0
  /** A moving average of the jobs' durations. */
  #buildMs: number | undefined
  /** Whether jobs have early outputs. A new job must then run beside the job that it depends on, and not wait for its slot. */
  #isPipelined = false
  #hasHadSlots = false
  #isClosed = false

  constructor(
    deps: SessionDeps,
    { id, mayRunTwice }: { readonly id: string; readonly mayRunTwice: boolean },
  ) {
    this.#deps = deps
    this.id = id
    this.#mayRunTwice = mayRunTwice
  }

  get slotCount(): number {
    return this.#lanes
      .values()
      .reduce((sum, { pool, pause }) => sum + (pause ? 0 : pool.slots.length), 0)
  }

  get #skipsLookups(): boolean {
    return this.#mayRunTwice && this.#missCount >= MISSES_MIN
  }

  /** Whether new jobs can wait to be batched: the slots have enough work, and the root roughly knows the demand. */
  mayGather(): boolean {
    const { slotCount } = this
    if (slotCount === 0 || this.#waiting.size > 1 || this.#isPipelined) return false
    if (this.#skipsLookups) return this.#tickets.size <= 1.5 * this.#openAtLastPart + 1
    return this.#waiting.values().some(({ cleared }) => cleared.size > slotCount)
  }

  partSent(): void {
    this.#openAtLastPart = this.#tickets.size
  }

  sawHit(): void {
    this.#missCount = 0
  }

  /** Stops waiting for the root's cache lookups, to keep the slots busy during a fail-over. */
  rootIsSlow(): void {
    this.#missCount = MISSES_MIN
    this.#dispatch()
  }

  add(job: Job): void {
    const shape = slotKindOf(job.derivation)
    if (shape === undefined) return
    this.#isPipelined ||= job.onEarly !== undefined
    const ticket: Ticket = { job, shape, state: 'new', tries: 0 }
    this.#tickets.set(job.derivation.name, ticket)
    this.#enqueue(ticket)
    this.#dispatch()
  }

  /** Removes a job, and aborts it on its worker if it is safe to rerun. Others may be shared, so the root stops them. */
  remove(name: string): void {
    const ticket = this.#tickets.get(name)
    if (ticket === undefined) return
    this.#tickets.delete(name)
    this.#dequeue(ticket)
    if (this.#mayRunTwice) ticket.sent?.abort()
  }

  /** Defers a result that the root reports before the worker's response (with the outputs) arrives. True if deferred. */
  defers(name: string, ending: JobOutcome): boolean {
    const ticket = this.#tickets.get(name)
    if (ticket?.at !== ending.node || ending.outputs === undefined) return false
    ticket.reported = ending
    return true
  }

  update({ session, cleared, withheld, pools }: DirectSessionUpdate): void {
    if (session !== this.id) return
    for (const ticket of cleared.flatMap((name) => this.#tickets.get(name) ?? [])) {
      if (ticket.state === 'new') this.#missCount += 1
      ticket.state = 'cleared'
      if (ticket.sent === undefined) this.#enqueue(ticket)
    }
    for (const ticket of withheld.flatMap((name) => this.#tickets.get(name) ?? [])) {
      this.#missCount = 0
      ticket.state = 'withheld'
      this.#dequeue(ticket)
    }
    if (pools !== undefined) this.#setPools(pools)
    this.#dispatch()
  }

  #setPools(pools: readonly SlotPool[]): void {
    const before = this.#lanes
    this.#lanes = new Map()
    for (const pool of pools.filter(({ slots }) => slots.length > 0)) {
      const key = `${pool.shape} ${pool.peerId}`
      this.#lanes.set(key, Object.assign(before.get(key) ?? { inFlight: 0 }, { pool }))
      this.#hasHadSlots = true
    }
  }

  #enqueue(ticket: Ticket): void {
    if (ticket.state === 'withheld') return
    const waiting = this.#waiting.get(ticket.shape) ?? { new: new Set(), cleared: new Set() }
    this.#waiting.set(ticket.shape, waiting)
    waiting.new.delete(ticket)
    waiting[ticket.state].add(ticket)
  }

  #dequeue(ticket: Ticket): void {
    const waiting = this.#waiting.get(ticket.shape)
    if (waiting === undefined) return
    waiting.new.delete(ticket)
    waiting.cleared.delete(ticket)
    if (countOf(waiting) === 0) this.#waiting.delete(ticket.shape)
  }

  #dispatch(): void {
    const returned: string[] = []
    for (const [shape, waiting] of this.#waiting) {
      const lanes = [...this.#lanes.values().filter(({ pool }) => pool.shape === shape)]
      const isCutOff = lanes.length > 0 && lanes.every(({ pause }) => pause?.why === 'lost')
      const ready =
        this.#skipsLookups && !isCutOff ? [waiting.cleared, waiting.new] : [waiting.cleared]
      for (const ticket of ready.values().flatMap((tickets) => tickets)) {
        if (isCutOff || ticket.tries >= TRIES_MAX) {
          if (ticket.state === 'cleared') returned.push(ticket.job.derivation.name)
          continue
        }
        const lane = this.#freeLane(lanes, countOf(waiting))
        if (lane === undefined) break
        void this.#send(ticket, lane)
      }
    }
    if (this.request !== undefined) this.giveBack(this.request, returned)
  }

  /** Returns the least loaded worker with capacity. A build's last jobs are not queued at workers, but wait here. */
  #freeLane(lanes: readonly Lane[], waitingCount: number): Lane | undefined {
    const loadOf = ({ inFlight, pool, pause }: Lane): number =>
      pause ? Infinity : inFlight / pool.slots.length
    const mayQueue =
      !this.#isPipelined && (this.#buildMs ?? Infinity) < SHORT_MS && waitingCount >= lanes.length
    const least = Math.min(...lanes.map(loadOf))
    return least < (mayQueue ? 2 : 1) ? lanes.find((lane) => loadOf(lane) === least) : undefined
  }

  /** Sends a job to a worker and handles the response. Never rejects. */
  async #send(ticket: Ticket, lane: Lane): Promise<void> {
    const { port, onBuilt, onDemand } = this.#deps
    const { derivation } = ticket.job
    const { signal } = (ticket.sent = new AbortController())
    const isQueued = lane.inFlight >= lane.pool.slots.length
    const lost: DirectJobOutcome = { kind: 'lost', mayHaveStarted: true }
    this.#dequeue(ticket)
    lane.inFlight += 1
    ticket.at = lane.pool.name
    ticket.job.onRunning?.(true)
    const job = { session: this.id, worker: lane.pool.record, derivation }
    const outcome =
      (await port()
        .direct?.run(job, signal, this.#earlySinkOf(ticket))
        .catch(() => lost)) ?? lost
    lane.inFlight -= 1
    ticket.at = undefined
    if (this.#tickets.get(derivation.name) !== ticket) return this.#dispatch()
    if (outcome.kind === 'built') {
      const { result, blobs } = outcome
      this.#buildMs = 0.75 * (this.#buildMs ?? result.buildMs) + 0.25 * result.buildMs
      this.#tickets.delete(derivation.name)
      onBuilt(derivation.name, { ...result, blobs }, ticket.reported !== undefined)
    } else if (ticket.reported !== undefined) onBuilt(derivation.name, ticket.reported, true)
    else if (outcome.kind === 'reported') this.#missCount = 0
    else {
      if (outcome.kind === 'bounced' && isQueued) this.#buildMs = undefined
      else ticket.tries += 1
      if (outcome.kind === 'lost' && outcome.mayHaveStarted && !this.#mayRunTwice)
        ticket.tries = TRIES_MAX
      this.#pause(lane, outcome.kind)
      ticket.sent = undefined
      this.#enqueue(ticket)
    }
    this.#dispatch()
    onDemand()
  }

  #earlySinkOf(ticket: Ticket): EarlyOutputSink | undefined {
    const { onEarly, derivation } = ticket.job
    if (onEarly === undefined) return undefined
    const pieces: Uint8Array[] = []
    return ({ bytes, isLast }) => {
      pieces.push(bytes)
      if (!isLast || this.#tickets.get(derivation.name) !== ticket) return
      onEarly(Buffer.concat(pieces.splice(0)))
    }
  }

  #pause(lane: Lane, why: keyof typeof PAUSE_MS): void {
    lane.pause?.timer.cancel()
    const timer = this.#deps.clock.setTimer(PAUSE_MS[why], () => {
      lane.pause = undefined
      this.#dispatch()
    })
    lane.pause = { why, timer }
  }

  /** Hands the jobs over to the root's scheduler. Retries until the root responds or the session closes. */
  giveBack(request: string, names: readonly string[]): void {
    const { clock, port } = this.#deps
    for (const name of names) this.remove(name)
    for (let at = 0; at < names.length && !this.#isClosed; at += RETURNED_JOBS_MAX) {
      const body: ReturnDirectJobsRequest = {
        session: this.id,
        names: names.slice(at, at + RETURNED_JOBS_MAX),
      }
      port()
        .post(`/api/requests/${request}/return`, body)
        .catch(() => clock.setTimer(RETURN_AGAIN_MS, () => this.giveBack(request, body.names)))
    }
  }

  /** Resolves when the workers have reported their jobs to the root. Never rejects: idle slots also end by themselves. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const name of this.#tickets.keys()) this.remove(name)
    for (const { pause } of this.#lanes.values()) pause?.timer.cancel()
    if (this.#hasHadSlots)
      await this.#deps
        .port()
        .direct?.release(this.id)
        .catch(() => undefined)
  }
}
