/**
 * The state machine of a client's jobs, without I/O or a clock. Each method records an event, and `takeEffects` says
 * what to do about it. Only a success completes a job in a slot; the root decides all other outcomes.
 *
 *     lookup ──► cleared ◄──► running ──► ended
 *        │          ▲            │          ▲
 *        └──► withheld           └──► durable
 */
import type { Digest } from '../wire/core/digest.ts'
import type { DirectSessionUpdate, SlotPool } from '../wire/jobs/direct.ts'
import { slotKindOf } from '../wire/jobs/derivation-fields.ts'
import type { AssignedRequestRef, Job, JobOutcome, SlotOutcome } from './port.ts'
import {
  chooseJob,
  chooseLane,
  costOf,
  isBehindLongJobs,
  loadOf,
  slotCountOf,
  type Lane,
  type WorkerHistory,
} from './lanes.ts'
import { MissStreak } from './miss-streak.ts'

/** While jobs are this short, each slot has a second one queued at its worker, which hides the round trip. */
const SHORT_MS = 3_000
/** Longer jobs are queued too if the round trip takes this share of a job, and the worker gives queued jobs back. */
const GAP_SHARE = 0.02
const TRIES_MAX = 4

/** The root's decision about a direct job: none yet, that it may go to a slot, or that it may not for now. */
type Verdict = 'lookup' | 'cleared' | 'withheld'

/** The state of a job whose worker has not answered yet. */
export interface JobRun {
  readonly lane: Lane
  readonly isQueued: boolean
  readonly costMs: number
  isWithdrawn?: true
  /** The state to which the job returns if the worker does not run it. */
  verdict: Verdict
  /** The root's result, which waits for the worker's answer because that has the outputs. */
  reported?: JobOutcome
}

/** A `durable` job is left to the root for good. An `abandoned` one has no caller, and waits to be cancelled. */
type JobState = Verdict | JobRun | 'durable' | 'abandoned' | 'ended'

export interface JobRecord {
  readonly job: Job
  readonly name: string
  state: JobState
  tries: number
  readonly arrival: number
  session?: ClientSession
  /** The kind of slot that can run the job. */
  shape?: Digest | undefined
  request?: AssignedRequestRef
}

/** A job that is `spent` has used up its tries, and is given to the root once that has cleared it. */
const LISTS = ['lookup', 'cleared', 'spent'] as const
type WaitingJobs = Record<(typeof LISTS)[number], Set<JobRecord>>

/** The slots that the root has leased for one request. */
export interface ClientSession {
  readonly id: string
  request?: string
  lanes: Lane[]
  hasHadSlots?: boolean
  /** An index of the jobs that wait for a slot, by its kind, by state and in order of arrival. */
  readonly waiting: Map<Digest, WaitingJobs>
}

export type SlotEffect =
  | { kind: 'run'; record: JobRecord; run: JobRun; session: string }
  | { kind: 'stop'; run: JobRun }
  | { kind: 'withdraw'; run: JobRun }
  | { kind: 'return'; records: readonly JobRecord[]; request: string; session: string }

type Effect =
  | SlotEffect
  | { kind: 'resolve'; record: JobRecord; outcome: JobOutcome }
  | { kind: 'reject'; record: JobRecord; reason: unknown }

export const isPending = ({ state }: JobRecord): boolean => state !== 'ended'
export const isWanted = (record: JobRecord): boolean =>
  isPending(record) && record.state !== 'abandoned'

export class JobTable {
  readonly #areJobsPure: boolean
  readonly #open = new Map<string, JobRecord>()
  /** Results of pure jobs by name, kept because a request runs each name only once. */
  readonly outcomes = new Map<string, JobOutcome>()
  /** Pure jobs that were built in slots, and whose results the root does not have yet. */
  readonly unreported = new Set<string>()
  /** The last session takes new jobs; earlier ones belong to requests that are full. */
  readonly #sessions: ClientSession[] = []
  readonly #effects: Effect[] = []
  /** The history of each worker, by its peer id. */
  readonly #workers = new Map<string, WorkerHistory>()
  /** The runs that should still be in their workers' queues, oldest first. */
  readonly #queued = new Set<JobRun>()
  #sentCount = 0
  /**
   * The root's verdicts. After a long streak, pure jobs start without waiting for theirs. A hit of the client's own lookup
   * must not end it, since the jobs are those that have missed there.
   */
  readonly #misses = new MissStreak()
  /** A moving average of the time between two jobs of a slot without a queue. */
  #gapMs: number | undefined
  /** A moving average of the jobs' durations. */
  #buildMs: number | undefined
  /** Whether jobs have early outputs. A new job must then run beside the job that it depends on, and not wait for its slot. */
  #isPipelined = false

  constructor(areJobsPure: boolean) {
    this.#areJobsPure = areJobsPure
  }

  get open(): ReadonlyMap<string, JobRecord> {
    return this.#open
  }

  get lanes(): readonly Lane[] {
    return this.#sessions.at(-1)?.lanes ?? []
  }

  get slotCount(): number {
    return slotCountOf(this.lanes)
  }

  /** Whether jobs wait because the mesh gives the build only some of its `cpus`, as after the loss of a worker. */
  lacksSlots(cpus: number): boolean {
    const { slotCount } = this
    return slotCount > 0 && slotCount < Math.min(cpus, this.#open.size)
  }

  get #skipsLookups(): boolean {
    return this.#areJobsPure && this.#misses.isLong
  }

  /** Whether the slots have enough work, and the job count that the root last heard is still roughly right. */
  areSlotsFed(toldCount: number): boolean {
    const waiting = [...(this.#sessions.at(-1)?.waiting.values() ?? [])]
    if (waiting.length > 1 || this.#isPipelined) return false
    if (this.#skipsLookups) return this.#open.size <= 1.5 * toldCount + 1
    return waiting.some(({ cleared }) => cleared.size > this.slotCount)
  }

  add(job: Job): JobRecord {
    const record: JobRecord = {
      job,
      name: job.derivation.name,
      state: 'durable',
      tries: 0,
      arrival: this.#sentCount,
    }
    this.#open.set(record.name, record)
    return record
  }

  /** Lets a job use the slots of the request to which it will be submitted. */
  join(record: JobRecord, request: string, newId: () => string): void {
    let session = this.#sessions.at(-1)
    if (session === undefined || (session.request ?? request) !== request)
      this.#sessions.push((session = { id: newId(), lanes: [], waiting: new Map() }))
    if (record.session === session) return
    if (isWanted(record)) this.#stop(record, 'durable')
    record.session = session
    record.shape ??= slotKindOf(record.job.derivation)
    if (record.shape === undefined || !isWanted(record)) return
    this.#isPipelined ||= record.job.onEarly !== undefined
    this.#enter(record, 'lookup')
  }

  /** Records the answer to a part. Its `update` is dropped if the event stream, which may be newer, has come first. */
  accepted(
    part: readonly JobRecord[],
    request: AssignedRequestRef,
    update?: DirectSessionUpdate,
  ): void {
    for (const record of part) record.request = request
    const session = part[0]?.session
    if (session === undefined || request.isOpen !== true) return
    if (session.request === undefined && update !== undefined) this.update(request.id, update)
    if ((session.request ??= request.id) !== request.id) this.#return(part, session, request.id)
  }

  update(request: string, { session: id, cleared, withheld, pools }: DirectSessionUpdate): void {
    const session = this.#sessions.find((one) => one.id === id)
    if (session === undefined || (session.request ??= request) !== request) return
    for (const name of cleared) this.#judge(session, name, 'cleared')
    for (const name of withheld) this.#judge(session, name, 'withheld')
    if (pools === undefined) return
    const before = new Map(session.lanes.map((lane) => [keyOf(lane.pool), lane]))
    session.lanes = pools
      .filter(({ slots }) => slots.length > 0)
      .map((pool) => Object.assign(before.get(keyOf(pool)) ?? this.#newLane(pool), { pool }))
    session.hasHadSlots ||= session.lanes.length > 0
  }

  #newLane(pool: SlotPool): Lane {
    const worker = this.#workers.get(pool.peerId) ?? {
      cpuMs: 0,
      wallMs: 0,
      allowsWithdrawal: false,
    }
    this.#workers.set(pool.peerId, worker)
    return { pool, runs: new Set(), worker }
  }

  #judge(session: ClientSession, name: string, verdict: Verdict): void {
    const record = this.#open.get(name)
    if (record?.session !== session || record.state === 'durable' || !isWanted(record)) return
    const run = runOf(record)
    if (verdict === 'withheld') this.#misses.hit()
    else if ((run?.verdict ?? record.state) === 'lookup') this.#misses.missed()
    if (run === undefined) this.#enter(record, verdict)
    else run.verdict = verdict
    if (run !== undefined && verdict === 'withheld' && this.#mayWithdraw(run)) this.#withdraw(run)
  }

  /** Stops waiting for the root's cache lookups, to keep the slots busy during a fail-over. */
  rootIsSlow(): void {
    this.#misses.timedOut()
  }

  /** Records a result from the root. */
  reported(name: string, outcome: JobOutcome): void {
    const run = runOf(this.#open.get(name))
    if (outcome.cached) this.#misses.hit()
    if (run?.lane.pool.name === outcome.node && outcome.outputs) run.reported = outcome
    else this.end(name, outcome)
  }

  /** Records a worker's answer, which took `elapsedMs`. Returns why the lane is now paused until `resume`, if it is. */
  answered(record: JobRecord, run: JobRun, answer: SlotOutcome, elapsedMs = 0): Lane['pause'] {
    run.lane.runs.delete(run)
    // The slot of a job that has run takes the worker's oldest queued one.
    const dequeued = this.#queued.has(run)
      ? run
      : this.#queued.values().find(({ lane }) => lane === run.lane)
    if (dequeued !== undefined) this.#queued.delete(dequeued)
    if (record.state !== run) return undefined
    this.#enter(record, 'durable')
    if (answer.kind === 'built') {
      const { result, blobs, cpuMs, machine } = answer
      this.#updateEstimates(run, answer, elapsedMs)
      this.end(record.name, { ...result, blobs, cpuMs, machine })
      if (this.#areJobsPure && run.reported === undefined) this.unreported.add(record.name)
    } else if (run.reported !== undefined) this.end(record.name, run.reported)
    else if (answer.kind === 'reported') this.#misses.hit()
    else if (answer.kind === 'bounced' && run.isWithdrawn) this.#enter(record, run.verdict)
    else {
      if (answer.kind === 'bounced' && run.isQueued) this.#buildMs = undefined
      else record.tries += 1
      if (answer.kind === 'lost' && answer.mayHaveStarted && !this.#areJobsPure)
        record.tries = TRIES_MAX
      this.#enter(record, run.verdict)
      return (run.lane.pause = answer.kind)
    }
    return undefined
  }

  #updateEstimates(
    { lane: { worker }, isQueued }: JobRun,
    answer: Extract<SlotOutcome, { kind: 'built' }>,
    elapsedMs: number,
  ): void {
    const { buildMs, attempt } = answer.result
    const { fetch = 0, build = 0, upload = 0 } = attempt?.phases ?? {}
    // A worker's first job also pays for the connection and for most headers.
    if (!isQueued && worker.wallMs > 0)
      this.#gapMs = averaged(this.#gapMs, elapsedMs - fetch - build - upload)
    this.#buildMs = averaged(this.#buildMs, buildMs)
    worker.cpuMs = averaged(worker.cpuMs, answer.cpuMs ?? 0)
    worker.wallMs = averaged(worker.wallMs, buildMs)
    worker.allowsWithdrawal = this.#areJobsPure && answer.allowsWithdrawal === true
    worker.machine = answer.machine
  }

  resume(lane: Lane): void {
    lane.pause = undefined
  }

  end(name: string, outcome: JobOutcome): void {
    const record = this.#open.get(name)
    this.unreported.delete(name)
    if (this.#areJobsPure)
      this.outcomes.set(name, { ...outcome, attempt: undefined, blobs: undefined })
    if (record === undefined) return
    this.#stop(record, 'ended')
    this.#effects.push({ kind: 'resolve', record, outcome })
  }

  fail(
    records: Iterable<JobRecord>,
    reason: unknown,
    state: 'ended' | 'abandoned' = 'ended',
  ): void {
    for (const record of records) {
      this.unreported.delete(record.name)
      if (!isPending(record)) continue
      this.#stop(record, state)
      this.#effects.push({ kind: 'reject', record, reason })
    }
  }

  /** Leaves all jobs to the root. Returns the sessions whose slots are to be released. */
  closeSessions(): string[] {
    for (const record of this.#open.values().filter(isWanted)) this.#stop(record, 'durable')
    return this.#sessions.splice(0).flatMap(({ id, hasHadSlots }) => (hasHadSlots ? id : []))
  }

  /** Assigns waiting jobs to free slots, and returns all that is to be done since the last call. */
  takeEffects(): Effect[] {
    for (const session of this.#sessions) this.#dispatch(session)
    return this.#effects.splice(0)
  }

  #dispatch(session: ClientSession): void {
    const returned: JobRecord[] = []
    for (const [shape, waiting] of session.waiting) {
      const lanes = session.lanes.filter(({ pool }) => pool.shape === shape)
      const isCutOff = lanes.length > 0 && lanes.every(({ pause }) => pause === 'lost')
      for (const record of waiting.spent) returned.push(record)
      if (isCutOff) for (const record of waiting.cleared) returned.push(record)
      else this.#fill(session, lanes, waiting)
    }
    if (returned.length > 0 && session.request) this.#return(returned, session, session.request)
    if (this.#queued.size > 0) this.#rebalance(session)
  }

  #fill({ id }: ClientSession, lanes: readonly Lane[], { cleared, lookup }: WaitingJobs): void {
    const ready = this.#skipsLookups ? [cleared, lookup] : [cleared]
    const blocked = new Set<Lane>()
    // A build's last jobs are not queued at workers, but wait here.
    const mayQueue = (lane: Lane): boolean =>
      cleared.size + lookup.size >= lanes.length && !blocked.has(lane) && this.#gainsByQueue(lane)
    for (;;) {
      const lane = chooseLane(lanes, mayQueue)
      const record = lane && chooseJob(ready, { lane, lanes, sentCount: this.#sentCount })
      if (lane === undefined || record === undefined) return
      const verdict = cleared.has(record) ? 'cleared' : 'lookup'
      const run: JobRun = { lane, verdict, isQueued: loadOf(lane) >= 1, costMs: costOf(record) }
      if (run.isQueued && isBehindLongJobs(lane, lanes, run.costMs)) {
        blocked.add(lane)
        continue
      }
      if (run.isQueued) this.#queued.add(run)
      lane.runs.add(run)
      this.#sentCount += 1
      this.#enter(record, run)
      this.#effects.push({ kind: 'run', record, run, session: id })
    }
  }

  #gainsByQueue({ worker }: Lane): boolean {
    if (this.#isPipelined || this.#buildMs === undefined) return false
    if (this.#buildMs < SHORT_MS) return true
    return worker.allowsWithdrawal && (this.#gapMs ?? 0) >= GAP_SHARE * this.#buildMs
  }

  /** Withdraws a queued job for each slot that is idle. */
  #rebalance({ lanes }: ClientSession): void {
    const free = lanes.filter((lane) => loadOf(lane) < 1)
    for (const [shape, some] of Map.groupBy(free, ({ pool }) => pool.shape)) {
      const queued = [...this.#queued].filter(
        ({ lane }) => lane.pool.shape === shape && loadOf(lane) > 1,
      )
      const idleCount = some.reduce((sum, { pool, runs }) => sum + pool.slots.length - runs.size, 0)
      const count = Math.max(0, idleCount - queued.filter(({ isWithdrawn }) => isWithdrawn).length)
      const newestFirst = queued.filter((run) => this.#mayWithdraw(run)).toReversed()
      for (const run of newestFirst.slice(0, count)) this.#withdraw(run)
    }
  }

  #mayWithdraw(run: JobRun): boolean {
    return this.#queued.has(run) && run.lane.worker.allowsWithdrawal && !run.isWithdrawn
  }

  #withdraw(run: JobRun): void {
    run.isWithdrawn = true
    this.#effects.push({ kind: 'withdraw', run })
  }

  #return(records: readonly JobRecord[], { id }: ClientSession, request: string): void {
    for (const record of records.filter(isWanted)) this.#stop(record, 'durable')
    this.#effects.push({ kind: 'return', records, request, session: id })
  }

  /** Takes a job away from its worker. One that is not pure may be shared, so only the root stops it. */
  #stop(record: JobRecord, state: JobState): void {
    const run = runOf(record)
    if (run !== undefined && this.#areJobsPure) this.#effects.push({ kind: 'stop', run })
    this.#enter(record, state)
  }

  /** Makes every change of state, so that the indexes follow. */
  #enter(record: JobRecord, state: JobState): void {
    const { session, shape, name } = record
    record.state = state
    if (state === 'ended' && this.#open.get(name) === record) this.#open.delete(name)
    if (session === undefined || shape === undefined) return
    const waiting = session.waiting.get(shape) ?? {
      lookup: new Set(),
      cleared: new Set(),
      spent: new Set(),
    }
    const list = record.tries < TRIES_MAX ? state : state === 'cleared' && 'spent'
    for (const one of LISTS)
      if (one === list) waiting[one].add(record)
      else waiting[one].delete(record)
    if (LISTS.some((one) => waiting[one].size > 0)) session.waiting.set(shape, waiting)
    else session.waiting.delete(shape)
  }
}

const runOf = (record: JobRecord | undefined): JobRun | undefined =>
  typeof record?.state === 'object' ? record.state : undefined
const keyOf = ({ shape, peerId }: SlotPool): string => shape + peerId
const averaged = (average: number | undefined, sample: number): number =>
  0.75 * (average ?? sample) + 0.25 * sample
