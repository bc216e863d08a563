/**
 * The client of an open request, for `mesh cc` and the Remote Execution API. It feeds the events of the root and
 * of workers into a `JobTable`, and carries out its effects.
 */
import type { Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { randomId, type Random } from '../base/random.ts'
import { ConditionVariable } from '../io/async/condition-variable.ts'
import type { Event, JobView, RequestView } from '../wire/api/api.ts'
import type { BuildReport, BuildReportRequest } from '../wire/jobs/build-report.ts'
import type { DirectSessionUpdate } from '../wire/jobs/direct.ts'
import { decisiveAttempt } from '../wire/api/decisive-attempt.ts'
import { BuildReporter } from './build-reporter.ts'
import { isPending, isWanted, JobTable, type JobRecord, type ClientSession } from './job-table.ts'
import { PartSender } from './part-sender.ts'
import {
  cancelJob,
  type JobOutcome,
  type Job,
  type JobApi,
  type AssignedRequestRef,
} from './port.ts'
import { RequestStreams } from './request-streams.ts'
import type { RootWaitPolicy } from './root-outage-timeout.ts'
import { SlotCalls } from './slot-calls.ts'

/** Batching window for cancellations, and for jobs that clients resume after a restart. */
const GATHER_MS = 100
const ROOT_SLOW_MS = 1_000
/** How long a finished build keeps its request open for late worker reports, e.g. after a root restart. */
const UNREPORTED_MS = 45_000

/** The build whose jobs share a request. */
export interface EnclosingBuild {
  readonly title: string
  /** Distinguishes this endpoint's build report from those of other endpoints that submit to the same request. */
  readonly share: BuildReportRequest['share']
  report(): BuildReport
  /** Whether the build tool may still send more jobs. */
  mayContinue(): boolean
}

export interface QueueOptions {
  /** The id for the request that the first job creates. */
  readonly id: string
  readonly priority: number
  readonly replacesCached: boolean
  readonly waitPolicy: RootWaitPolicy
  /**
   * Whether jobs are safe to run twice and are named by their content. Other processes may then add equal jobs to the
   * request, or cancel it to build locally.
   */
  readonly areJobsPure?: boolean
  /** The build that the jobs belong to. If omitted, the queue runs a single job. */
  readonly group?: EnclosingBuild
  /** The table of a scheduler that has further lanes, and a call after each change of it. */
  readonly table?: JobTable | undefined
  readonly onChange?: (() => void) | undefined
}

interface Caller extends PromiseWithResolvers<JobOutcome> {
  /** The job's latest state. Open requests do not send job events, so it stays unset for them. */
  view?: JobView
}

export class JobQueue {
  readonly #deps: { readonly clock: Clock; readonly random: Random }
  readonly #options: QueueOptions
  readonly #table: JobTable
  readonly #callers = new WeakMap<JobRecord, Caller>()
  readonly #slots: SlotCalls
  readonly #resumed: [JobRecord, AssignedRequestRef][] = []
  readonly #parts: PartSender<JobRecord>
  readonly #streams: RequestStreams
  readonly #reporter: BuildReporter
  /** The latest caller's API connection, since the credentials of an earlier caller may have expired. */
  #jobApi: JobApi
  #id: string
  #hasRootAnswered = false
  /** Id of the request that accepted the latest part. */
  #joinedId: string | undefined
  readonly #reported: ConditionVariable
  /** Number of running jobs, as last reported by the root. */
  #runningCount = 0
  /** Number of open jobs when the latest part was sent. */
  #toldCount = 0
  #wasLastCached = false
  #isGathering = false

  constructor(
    deps: { readonly clock: Clock; readonly random: Random },
    jobApi: JobApi,
    options: QueueOptions,
  ) {
    this.#deps = deps
    this.#jobApi = jobApi
    this.#options = options
    this.#id = options.id
    const { clock } = deps
    const { group, waitPolicy, areJobsPure = false } = options
    this.#reported = new ConditionVariable(clock)
    this.#table = options.table ?? new JobTable(areJobsPure)
    this.#slots = new SlotCalls({
      clock,
      table: this.#table,
      port: () => this.#jobApi,
      onChange: () => {
        this.#act()
        this.#parts.sendMore()
      },
    })
    this.#parts = new PartSender({
      clock,
      send: (part) => this.#send(part),
      mayGather: (unsentCount) => this.#mayGather(unsentCount),
    })
    this.#streams = new RequestStreams(
      {
        clock,
        port: () => this.#jobApi,
        onEvent: (request, event) => {
          this.#hear(request, event)
          this.#reported.ring()
        },
        onBroken: (id, { reason, isTimeout }) => {
          if (isTimeout && !areJobsPure) this.#cancelRequest(id)
          this.#reject(this.#pendingOf(id), reason)
        },
      },
      waitPolicy,
    )
    this.#reporter = new BuildReporter({
      clock,
      port: () => this.#jobApi,
      contents: () => ({ report: group?.report(), share: group?.share }),
      // A superseded request needs no heartbeat once its last job has ended.
      needed: () =>
        openIdsOf(this.#streams.requests).filter(
          (id) => id === this.#id || this.#pendingOf(id).length > 0,
        ),
    })
  }

  get slotCount(): number {
    return this.#table.slotCount
  }

  lacksSlots(cpus: number): boolean {
    return this.#table.lacksSlots(cpus)
  }

  get hasUnreported(): boolean {
    return this.#table.unreported.size > 0
  }

  /** Whether a job of this name is unfinished or was cancelled. */
  has(name: string): boolean {
    const ending = this.#table.outcomes.get(name)
    return (
      this.#table.open.has(name) || (ending !== undefined && !ending.outputs && !ending.failure)
    )
  }

  /** Submits a job and waits for it. Rejects if its signal aborts or the mesh cannot run it. */
  run(job: Job, jobApi: JobApi): Promise<JobOutcome> {
    const ended = this.#table.outcomes.get(job.derivation.name)
    if (ended !== undefined) return Promise.resolve(ended)
    const [record, outcome] = this.#add(job, jobApi)
    this.#parts.add(record)
    this.#joinSession([record])
    return outcome
  }

  /** Like `run`, for a job that was already submitted to `request`. */
  resume(job: Job, jobApi: JobApi, request: AssignedRequestRef): Promise<JobOutcome> {
    const [record, outcome] = this.#add(job, jobApi)
    this.#resumed.push([record, request])
    this.#gather()
    return outcome
  }

  /** Shuts the queue down and rejects unfinished jobs. With `isLast`, also closes the open requests. Never rejects. */
  async close({ isLast } = { isLast: true }): Promise<void> {
    // Jobs built in slots may not have been submitted to the root yet.
    if (!this.#parts.isIdle) await this.#parts.flush()
    this.#cancelAbandoned()
    const sessions = this.#table.closeSessions()
    this.#act()
    this.#slots.close()
    if (sessions.length > 0) await this.#slots.release(sessions)
    if (this.hasUnreported)
      await this.#reported.until(() => !this.hasUnreported || this.#streams.isEmpty, UNREPORTED_MS)
    this.#reporter.stop()
    const open = openIdsOf(this.#streams.leaveAll())
    this.#reject(this.#table.open.values(), new Error('the build has ended'))
    await Promise.all(open.map((id) => this.#reporter.send(id, { isLast })))
  }

  /** Sends the build's statistics now. Never rejects. */
  flushReport(): Promise<void> {
    return this.#reporter.flush()
  }

  /** Fails all unfinished jobs, and cancels their requests. Later jobs go into a new request. Never rejects. */
  async cancel(reason: unknown): Promise<void> {
    const requests = this.#streams.leaveAll()
    this.#parts.clear()
    this.#reject(this.#table.open.values(), reason)
    this.#beginAnew()
    await Promise.allSettled(requests.map(({ id }) => this.#jobApi.cancel(id)))
  }

  /** Sends later jobs into a new request, if they would join this one. */
  avoid(request: string): void {
    if (request === this.#id) this.#beginAnew()
  }

  #beginAnew(): void {
    this.#id = randomId(this.#deps.random, 'r')
    this.#table.outcomes.clear()
    this.#table.unreported.clear()
    this.#runningCount = 0
  }

  #act(): void {
    for (const effect of this.#table.takeEffects())
      if (effect.kind === 'resolve') this.#callers.get(effect.record)?.resolve(effect.outcome)
      else if (effect.kind === 'reject') this.#callers.get(effect.record)?.reject(effect.reason)
      else this.#slots.perform(effect)
    if (this.#options.onChange) queueMicrotask(this.#options.onChange)
  }

  /**
   * Lets jobs go directly to workers. A job that replaces a cache entry goes through the root, so that the entry is
   * replaced before the client gets the result.
   */
  #joinSession(records: readonly JobRecord[]): void {
    const { group, replacesCached } = this.#options
    if (!group || replacesCached || !this.#jobApi.direct) return
    for (const record of records)
      this.#table.join(record, this.#id, () => randomId(this.#deps.random, 's', 16))
    this.#act()
  }

  #add(job: Job, jobApi: JobApi): [JobRecord, Promise<JobOutcome>] {
    const { signal } = job
    signal.throwIfAborted()
    this.#jobApi = jobApi
    const record = this.#table.add(job)
    const caller = Promise.withResolvers<JobOutcome>()
    this.#callers.set(record, caller)
    const abandon = (): void => {
      if (!isPending(record)) return
      const isSent = !this.#parts.remove(record)
      this.#table.fail([record], signal.reason, isSent ? 'abandoned' : 'ended')
      this.#act()
      if (isSent) this.#gather()
    }
    signal.addEventListener('abort', abandon, { once: true })
    const forget = (): void => signal.removeEventListener('abort', abandon)
    caller.promise.then(forget, forget)
    return [record, caller.promise]
  }

  /** Whether unsent jobs can wait to be batched because workers are busy. False after a cache hit: more are likely. */
  #mayGather(unsentCount: number): boolean {
    if (!this.#hasRootAnswered || this.#wasLastCached) return false
    // Send at once: the build may be over, and its process about to exit.
    if (this.#table.open.size === 0) return false
    if (this.slotCount > 0) return this.#table.areSlotsFed(this.#toldCount)
    const queuedCount = this.#table.open.size - unsentCount - this.#runningCount
    // Delay only pure jobs such as compiles: other jobs may need different workers than the busy ones.
    return (
      this.#options.areJobsPure === true &&
      this.#runningCount > 0 &&
      queuedCount > Math.max(this.#runningCount, unsentCount)
    )
  }

  /** Submits a batch of jobs as one part of the request. Never throws. */
  async #send(part: readonly JobRecord[]): Promise<void> {
    this.#joinSession(part)
    const session = part[0]?.session
    const onSlow = (): void => {
      this.#table.rootIsSlow()
      this.#act()
    }
    const slow = session && this.#deps.clock.setTimer(ROOT_SLOW_MS, onSlow)
    this.#toldCount = this.#table.open.size
    try {
      await this.#submit(part, session)
    } catch (error) {
      // One bad derivation fails the whole part, so resend its jobs individually.
      const isOffline = error instanceof MeshError && error.code.startsWith('MESH01')
      if (part.length > 1 && !isOffline) for (const one of part) await this.#send([one])
      else this.#reject(part, error)
    }
    slow?.cancel()
  }

  async #submit(part: readonly JobRecord[], session: ClientSession | undefined): Promise<void> {
    const { group, priority, replacesCached, areJobsPure } = this.#options
    const derivations = part.map(({ job }) => job.derivation)
    const wanted = derivations.map(({ name }) => name)
    const name = group?.title ?? part[0]?.job.title ?? ''
    const partOf = this.#id
    const id = group === undefined ? partOf : randomId(this.#deps.random, 'r')
    const request = await this.#jobApi.submit(id, {
      graph: { v: 1, name, derivations, wanted },
      priority,
      replacesCached,
      takesCopy: true,
      keepGoing: group !== undefined,
      ...(group && { partOf }),
      ...(session && { session: session.id, sessionJobs: this.#table.open.size }),
    })
    if (
      areJobsPure &&
      request.state === 'cancelled' &&
      request.id === partOf &&
      partOf !== this.#joinedId
    ) {
      this.#beginAnew()
      this.#parts.putBack(part.filter(isPending))
      return
    }
    if (partOf !== this.#id && !part.some(isPending) && !this.#streams.has(request.id)) {
      // All jobs were cancelled while the part was in flight.
      await this.#jobApi.cancel(request.id)
      return
    }
    this.#joinedId = request.id
    this.#runningCount = request.counts?.running ?? 0
    for (const { job } of part) job.onAccepted?.(id)
    this.#taken(part, request, request.direct)
  }

  #taken(
    some: readonly JobRecord[],
    request: AssignedRequestRef,
    update?: DirectSessionUpdate,
  ): void {
    this.#hasRootAnswered ||= request.accepted === 'owned'
    // If the old request was full or closed, the root has started a new one.
    if (request.isOpen === true) this.#id = request.id
    this.#table.accepted(some, request, update)
    this.#act()
    if (request.isOpen === true) this.#reporter.start()
    if (!this.#streams.has(request.id)) void this.#streams.follow(request)
    if (some.some(({ job }) => job.signal.aborted)) this.#gather()
  }

  #hear({ id, accepted }: AssignedRequestRef, event: Event): void {
    if (event.type === 'results') {
      const { results, direct = [] } = event
      for (const result of results) this.#table.reported(result.name, result)
      for (const update of direct) this.#table.update(id, update)
      this.#wasLastCached = results.some(({ cached }) => cached)
      // An open request's stream outlives a single resumed job, so close it here.
      if (!this.#options.group && this.#table.open.size === 0) this.#streams.leave(id)
    } else if (event.type === 'job') {
      const record = this.#table.open.get(event.job.name)
      const caller = record && this.#callers.get(record)
      if (caller !== undefined) caller.view = event.job
      record?.job.onRunning?.(event.job.state === 'running')
    } else if (event.type === 'request') {
      this.#runningCount = event.request.counts.running
      for (const name of event.started ?? []) this.#table.open.get(name)?.job.onRunning?.(true)
      if (accepted === 'owned' || event.request.accepted === 'local') return
      // The local node buffered the part while the root was offline, so its request is known only now.
      this.#streams.leave(id)
      this.#taken(this.#pendingOf(id), event.request)
    } else if (event.type === 'end') {
      for (const record of this.#pendingOf(id))
        this.#table.end(
          record.name,
          endingIn(event.request, record.name, this.#callers.get(record)?.view),
        )
      this.#table.outcomes.clear()
    }
    this.#act()
    if (event.type === 'results') this.#parts.sendMore()
  }

  #reject(some: Iterable<JobRecord>, reason: unknown): void {
    this.#table.fail(some, reason)
    this.#act()
  }

  #pendingOf(id: string): JobRecord[] {
    return [...this.#table.open.values().filter(({ request }) => request?.id === id)]
  }

  #gather(): void {
    const act = (): void => {
      this.#isGathering = false
      // Reopen the streams, because a new stream replays all earlier results.
      const resumed = this.#resumed.splice(0)
      for (const [, { id }] of resumed) this.#streams.leave(id)
      for (const [record, request] of resumed) this.#taken([record], request)
      this.#cancelAbandoned()
    }
    if (this.#options.group === undefined) act()
    else if (!this.#isGathering) {
      this.#isGathering = true
      this.#deps.clock.setTimer(GATHER_MS, act)
    }
  }

  /** Cancels aborted jobs, or the whole request if the client has aborted all of them and left. */
  #cancelAbandoned(): void {
    const { group } = this.#options
    const isAnyWanted = this.#table.open.values().some(isWanted)
    for (const { id, isOpen, accepted } of this.#streams.requests) {
      const all = this.#pendingOf(id)
      const abandoned = all.filter((one) => !isWanted(one))
      // Do not cancel jobs still buffered on the local node: their request id may later cover jobs that are still wanted.
      if (abandoned.length === 0 || (accepted === 'local' && isAnyWanted)) continue
      this.#reject(abandoned, undefined)
      const isWhole =
        isOpen === undefined
          ? abandoned.length === all.length
          : !isAnyWanted && group?.mayContinue() === false
      if (!isWhole) {
        for (const { name } of abandoned) {
          this.#table.end(name, { cached: false, node: null })
          void this.#cancelJob(id, name)
        }
        if (group === undefined) this.#streams.leave(id)
        continue
      }
      this.#streams.leave(id)
      const isShared = isOpen === true && group?.share !== undefined
      if (isShared) for (const { name } of abandoned) void this.#cancelJob(id, name)
      // Bazel aborts all other actions when one fails; report that as a failure, not a cancellation.
      const hasFailed = isOpen === true && (group?.report().counts.failed ?? 0) > 0
      if (hasFailed) void this.#reporter.send(id, { isLast: true })
      else if (isShared) {
        this.#beginAnew()
        void this.#reporter.send(id, { isLast: true, isInterrupted: true })
      } else this.#cancelRequest(id)
    }
  }

  /** Cancels the request. Later jobs go into a new one. */
  #cancelRequest(id: string): void {
    this.#beginAnew()
    this.#jobApi.cancel(id).catch(() => undefined)
  }

  /** Cancels one job. Never throws: if this fails, the job ends with its request. */
  async #cancelJob(request: string, name: string): Promise<void> {
    await cancelJob(this.#jobApi, request, name).catch(() => undefined)
  }
}

const openIdsOf = (requests: readonly AssignedRequestRef[]): string[] =>
  requests.flatMap(({ id, isOpen }) => (isOpen === true ? id : []))

/** Extracts a job's result from the final state of a request that is not an open request. */
function endingIn(
  { outputs, failures, counts }: RequestView,
  name: string,
  job?: JobView,
): JobOutcome {
  const attempt = decisiveAttempt(job?.attempts ?? [])
  return {
    cached: job?.cached ?? counts.built === 0,
    node: attempt?.node ?? null,
    outputs: outputs[name],
    failure: failures.find((failure) => failure.name === name),
    attempt,
  }
}
