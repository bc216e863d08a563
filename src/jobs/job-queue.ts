/**
 * The client of an open request, for `mesh cc` and the Remote Execution API. Tracks each job's request until the job
 * ends or is cancelled. If the root leases slots, a session sends jobs directly to workers for lower latency. An older
 * root treats each part as a separate request, so it gets one job per part.
 */
import type { Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { randomId, type Random } from '../base/random.ts'
import { ConditionVariable } from '../io/async/alarm.ts'
import type { Event, JobView, RequestView } from '../wire/api/api.ts'
import type { BuildReport, BuildReportRequest } from '../wire/jobs/build-report.ts'
import { decisiveAttempt } from '../wire/api/decisive-attempt.ts'
import { BuildReporter } from './build-reporter.ts'
import { PartSender, type PartBatchingMode } from './part-sender.ts'
import {
  cancelJob,
  type JobOutcome,
  type Job,
  type JobApi,
  type AssignedRequestRef,
} from './port.ts'
import { RequestStreams } from './request-streams.ts'
import type { RootWaitPolicy } from './root-deadline.ts'
import { Session } from './session.ts'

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
  readonly patience: RootWaitPolicy
  /**
   * Whether jobs are safe to run twice and are named by their content. Other processes may then add equal jobs to the
   * request, or cancel it to build locally.
   */
  readonly areJobsPure?: boolean
  /** The build that the jobs belong to. If omitted, the queue runs a single job. */
  readonly group?: EnclosingBuild
}

interface Pending extends PromiseWithResolvers<JobOutcome> {
  readonly job: Job
  /** The request that accepted the job; undefined until then. */
  request?: AssignedRequestRef
  /** The job's latest state. Open requests do not send job events, so it stays unset for them. */
  view?: JobView
  session?: Session | undefined
}

export class JobQueue {
  readonly #deps: { readonly clock: Clock; readonly random: Random }
  readonly #options: QueueOptions
  /** Unfinished jobs by derivation name. A cancelled job stays until its cancellation is sent. */
  readonly #pending = new Map<string, Pending>()
  readonly #resumed: [Pending, AssignedRequestRef][] = []
  readonly #parts: PartSender<Pending>
  readonly #streams: RequestStreams
  readonly #reporter: BuildReporter
  /** The latest caller's API connection, since the credentials of an earlier caller may have expired. */
  #port: JobApi
  #id: string
  #root: 'unknown' | 'older' | 'current' = 'unknown'
  /** Id of the request that accepted the latest part. */
  #joinedId: string | undefined
  /** Slot sessions. The last accepts new jobs; earlier ones belong to requests that are full. */
  #sessions: Session[] = []
  /** Results of idempotent jobs by name, kept because a request runs each name only once. */
  readonly #ended = new Map<string, JobOutcome>()
  /** Idempotent jobs that were built in slots, and whose results the root does not have yet. */
  readonly #unreported = new Set<string>()
  readonly #reported: ConditionVariable
  /** Number of running jobs, as last reported by the root. */
  #runningCount = 0
  #wasLastCached = false
  #isGathering = false

  constructor(
    deps: { readonly clock: Clock; readonly random: Random },
    port: JobApi,
    options: QueueOptions,
  ) {
    this.#deps = deps
    this.#port = port
    this.#options = options
    this.#id = options.id
    const { clock } = deps
    const { group, patience, areJobsPure = false } = options
    this.#reported = new ConditionVariable(clock)
    this.#parts = new PartSender({
      clock,
      send: (part) => this.#send(part),
      kind: () => this.#partKind(),
      mayGather: (unsentCount) => this.#mayGather(unsentCount),
    })
    this.#streams = new RequestStreams(
      {
        clock,
        port: () => this.#port,
        onEvent: (request, event) => {
          this.#hear(request, event)
          this.#reported.ring()
        },
        onBroken: (id, { reason, isTimeout }) => {
          if (isTimeout && !areJobsPure) this.#cancelRequest(id)
          this.#reject(this.#pendingOf(id), reason)
        },
      },
      patience,
    )
    this.#reporter = new BuildReporter({
      clock,
      port: () => this.#port,
      contents: () => ({ report: group?.report(), share: group?.share }),
      // A superseded request needs no heartbeat once its last job has ended.
      needed: () =>
        openIdsOf(this.#streams.requests).filter(
          (id) => id === this.#id || this.#pendingOf(id).length > 0,
        ),
    })
  }

  get slotCount(): number {
    return this.#sessions.at(-1)?.slotCount ?? 0
  }

  get hasUnreported(): boolean {
    return this.#unreported.size > 0
  }

  /** Whether a job of this name is unfinished or was cancelled. */
  has(name: string): boolean {
    const ending = this.#ended.get(name)
    return this.#pending.has(name) || (ending !== undefined && !ending.outputs && !ending.failure)
  }

  /** Submits a job and waits for it. Rejects if its signal aborts or the mesh cannot run it. */
  run(job: Job, port: JobApi): Promise<JobOutcome> {
    const ended = this.#ended.get(job.derivation.name)
    if (ended !== undefined) return Promise.resolve(ended)
    const pending = this.#add(job, port)
    this.#parts.add(pending)
    this.#joinSession(pending)
    return pending.promise
  }

  /** Like `run`, for a job that was already submitted to `request`. */
  resume(job: Job, port: JobApi, request: AssignedRequestRef): Promise<JobOutcome> {
    const pending = this.#add(job, port)
    this.#resumed.push([pending, request])
    this.#gather()
    return pending.promise
  }

  /** Shuts the queue down and rejects unfinished jobs. With `isLast`, also closes the open requests. Never rejects. */
  async close({ isLast } = { isLast: true }): Promise<void> {
    // Jobs built in slots may not have been submitted to the root yet.
    if (!this.#parts.isIdle) await this.#parts.flush()
    this.#cancelAbandoned()
    if (this.#sessions.length > 0) await this.#closeSessions()
    if (this.hasUnreported)
      await this.#reported.until(() => !this.hasUnreported || this.#streams.isEmpty, UNREPORTED_MS)
    this.#reporter.stop()
    const open = openIdsOf(this.#streams.leaveAll())
    this.#reject([...this.#pending.values()], new Error('the build has ended'))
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
    this.#reject([...this.#pending.values()], reason)
    this.#beginAnew()
    await Promise.allSettled(requests.map(({ id }) => this.#port.cancel(id)))
  }

  /** Sends later jobs into a new request, if they would join this one. */
  avoid(request: string): void {
    if (request === this.#id) this.#beginAnew()
  }

  #beginAnew(): void {
    this.#id = randomId(this.#deps.random, 'r')
    this.#ended.clear()
    this.#unreported.clear()
    this.#runningCount = 0
  }

  async #closeSessions(): Promise<void> {
    await Promise.all(this.#sessions.splice(0).map((session) => session.close()))
  }

  /** Lets the job go directly to a worker, unless it overwrites a cache entry, which must precede the client's result. */
  #joinSession(pending: Pending): void {
    const { clock, random } = this.#deps
    const { group, replacesCached, areJobsPure: mayRunTwice = false } = this.#options
    if (
      group === undefined ||
      replacesCached ||
      this.#port.direct === undefined ||
      this.#root === 'older'
    )
      return
    let session = this.#sessions.at(-1)
    if (session === undefined || (session.request ?? this.#id) !== this.#id) {
      session = new Session(
        {
          clock,
          port: () => this.#port,
          onBuilt: (name, ending, isReported) => {
            this.#end(name, ending)
            if (mayRunTwice && !isReported) this.#unreported.add(name)
          },
          onDemand: () => this.#parts.sendMore(),
        },
        { id: randomId(random, 's', 16), mayRunTwice },
      )
      this.#sessions.push(session)
    }
    if (pending.session === session) return
    pending.session?.remove(pending.job.derivation.name)
    pending.session = session
    if (this.#isPending(pending)) session.add(pending.job)
  }

  #isPending(one: Pending): boolean {
    return this.#pending.get(one.job.derivation.name) === one
  }

  #add(job: Job, port: JobApi): Pending {
    const { signal, derivation } = job
    signal.throwIfAborted()
    this.#port = port
    const pending: Pending = { job, ...Promise.withResolvers<JobOutcome>() }
    this.#pending.set(derivation.name, pending)
    const abandon = (): void => {
      if (!this.#isPending(pending)) return
      pending.reject(signal.reason)
      pending.session?.remove(derivation.name)
      if (this.#parts.remove(pending)) this.#pending.delete(derivation.name)
      else this.#gather()
    }
    signal.addEventListener('abort', abandon, { once: true })
    const forget = (): void => signal.removeEventListener('abort', abandon)
    pending.promise.then(forget, forget)
    return pending
  }

  #partKind(): PartBatchingMode {
    if (this.#root === 'older') return 'single'
    const isFirst = this.#root === 'unknown' && this.#streams.isEmpty
    return isFirst && this.#options.areJobsPure !== true ? 'trial' : 'batch'
  }

  /** Whether unsent jobs can wait to be batched because workers are busy. False after a cache hit: more are likely. */
  #mayGather(unsentCount: number): boolean {
    if (this.#root !== 'current' || this.#wasLastCached) return false
    // Send at once: the build may be over, and its process about to exit.
    if (this.#pending.size === 0) return false
    if (this.slotCount > 0) return this.#sessions.at(-1)?.mayGather() === true
    const queuedCount = this.#pending.size - unsentCount - this.#runningCount
    // Delay only pure jobs such as compiles: other jobs may need different workers than the busy ones.
    return (
      this.#options.areJobsPure === true &&
      this.#runningCount > 0 &&
      queuedCount > Math.max(this.#runningCount, unsentCount)
    )
  }

  /** Submits a batch of jobs as one part of the request. Never throws. */
  async #send(part: readonly Pending[]): Promise<void> {
    for (const one of part) this.#joinSession(one)
    const session = part[0]?.session
    const slow = session && this.#deps.clock.setTimer(ROOT_SLOW_MS, () => session.rootIsSlow())
    session?.partSent()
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

  async #submit(part: readonly Pending[], session: Session | undefined): Promise<void> {
    const { group, priority, replacesCached, areJobsPure } = this.#options
    const derivations = part.map(({ job }) => job.derivation)
    const wanted = derivations.map(({ name }) => name)
    const name =
      group === undefined || this.#root === 'older' ? (part[0]?.job.title ?? '') : group.title
    const partOf = this.#id
    const id = group === undefined ? partOf : randomId(this.#deps.random, 'r')
    const request = await this.#port.submit(id, {
      ...{ graph: { v: 1, name, derivations, wanted }, priority, replacesCached, takesCopy: true },
      keepGoing: group !== undefined,
      ...(group && { partOf }),
      ...(session && { session: session.id, sessionJobs: this.#pending.size }),
    })
    if (
      areJobsPure &&
      request.state === 'cancelled' &&
      request.id === partOf &&
      partOf !== this.#joinedId
    ) {
      this.#beginAnew()
      this.#parts.putBack(part.filter((one) => this.#isPending(one)))
      return
    }
    if (
      partOf !== this.#id &&
      !part.some((one) => this.#isPending(one)) &&
      !this.#streams.has(request.id)
    ) {
      // All jobs were cancelled while the part was in flight.
      await this.#port.cancel(request.id)
      return
    }
    this.#joinedId = request.id
    this.#runningCount = request.counts?.running ?? 0
    for (const { job } of part) job.onAccepted?.(id)
    this.#taken(part, request)
    if (request.direct !== undefined && session?.request === request.id)
      session.update(request.direct)
  }

  #taken(some: readonly Pending[], request: AssignedRequestRef): void {
    if (request.accepted === 'owned')
      this.#root = request.isOpen === undefined ? 'older' : 'current'
    // If the old request was full or closed, the root has started a new one.
    if (request.isOpen === true) this.#id = request.id
    for (const one of some) one.request = request
    const session = request.isOpen === true ? some[0]?.session : undefined
    // A session's slots are tied to one request, so a new request needs a new session.
    if (session !== undefined && (session.request ??= request.id) !== request.id)
      session.giveBack(
        request.id,
        some.map(({ job }) => job.derivation.name),
      )
    if (request.isOpen === true) this.#reporter.start()
    if (!this.#streams.has(request.id)) void this.#streams.follow(request)
    if (some.some(({ job }) => job.signal.aborted)) this.#gather()
  }

  #hear({ id, accepted }: AssignedRequestRef, event: Event): void {
    if (event.type === 'results') {
      const { results, direct = [] } = event
      const sessions = this.#sessions.filter(({ request }) => request === id)
      for (const result of results)
        if (this.#pending.get(result.name)?.session?.defers(result.name, result) !== true)
          this.#end(result.name, result)
      this.#wasLastCached = results.some(({ cached }) => cached)
      for (const session of sessions) {
        if (this.#wasLastCached) session.sawHit()
        for (const update of direct) session.update(update)
      }
      this.#parts.sendMore()
    } else if (event.type === 'job') {
      const pending = this.#pending.get(event.job.name)
      if (pending !== undefined) pending.view = event.job
      pending?.job.onRunning?.(event.job.state === 'running')
    } else if (event.type === 'request') {
      this.#runningCount = event.request.counts.running
      for (const name of event.started ?? []) this.#pending.get(name)?.job.onRunning?.(true)
      if (accepted === 'owned' || event.request.accepted === 'local') return
      // The local node buffered the part while the root was offline, so its request is known only now.
      this.#streams.leave(id)
      this.#taken(this.#pendingOf(id), event.request)
    } else if (event.type === 'end') {
      for (const { job, view } of this.#pendingOf(id))
        this.#end(job.derivation.name, endingIn(event.request, job.derivation.name, view))
      this.#ended.clear()
    }
  }

  #end(name: string, ending: JobOutcome): void {
    const pending = this.#pending.get(name)
    this.#pending.delete(name)
    pending?.resolve(ending)
    pending?.session?.remove(name)
    this.#unreported.delete(name)
    if (this.#options.areJobsPure)
      this.#ended.set(name, { ...ending, attempt: undefined, blobs: undefined })
    // An open request's stream outlives a single resumed job, so close it here.
    if (this.#options.group === undefined && pending?.request?.isOpen !== undefined)
      this.#streams.leave(pending.request.id)
  }

  #reject(some: readonly Pending[], reason: unknown): void {
    for (const { job } of some) this.#unreported.delete(job.derivation.name)
    for (const { job, reject, session } of some.filter((one) => this.#isPending(one))) {
      session?.remove(job.derivation.name)
      this.#pending.delete(job.derivation.name)
      reject(reason)
    }
  }

  #pendingOf(id: string): Pending[] {
    return [...this.#pending.values().filter(({ request }) => request?.id === id)]
  }

  #gather(): void {
    const act = (): void => {
      this.#isGathering = false
      // Reopen the streams, because a new stream replays all earlier results.
      const resumed = this.#resumed.splice(0)
      for (const [, { id }] of resumed) this.#streams.leave(id)
      for (const [pending, request] of resumed) this.#taken([pending], request)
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
    const isWanted = ({ job }: Pending): boolean => !job.signal.aborted
    const isAnyWanted = this.#pending.values().some(isWanted)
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
        for (const { job } of abandoned) {
          this.#end(job.derivation.name, { cached: false, node: null })
          void this.#cancelJob(id, job.derivation.name)
        }
        if (group === undefined) this.#streams.leave(id)
        continue
      }
      this.#streams.leave(id)
      const isShared = isOpen === true && group?.share !== undefined
      if (isShared) for (const { job } of abandoned) void this.#cancelJob(id, job.derivation.name)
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
    this.#port.cancel(id).catch(() => undefined)
  }

  /** Cancels one job. Never throws: if this fails, the job ends with its request. */
  async #cancelJob(request: string, name: string): Promise<void> {
    await cancelJob(this.#port, request, name).catch(() => undefined)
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
