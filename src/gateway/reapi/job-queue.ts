/**
 * Submits the jobs of actions and follows the requests that take them. Jobs that arrive while one part is on its way travel
 * together in the next, and one stream brings all results. An older root makes an ordinary request of each part, so then
 * each part has one job.
 */
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { answered } from '../../wire/answered.ts'
import { JobView, RequestView, type Event, type JobResult } from '../../wire/api.ts'
import type { BuildReport, ReportOrder } from '../../wire/build-report.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { decisiveAttempt } from '../../wire/decisive-attempt.ts'
import type { Derivation } from '../../wire/derivation.ts'
import { eventsOf, type Requests } from '../requests.ts'
import { RootDeadline } from './root-deadline.ts'

const PART_JOBS_MAX = 256
/** Characters of the arguments in one part; a single job may have more. */
const PART_CHARS_MAX = 1024 * 1024
/** Cancels within this time are sent together, and so are the jobs that clients ask for again after a restart. */
const GATHER_MS = 100
/** A report also keeps the request open. */
const REPORT_MS = 5_000

/** How a job ended. A cancelled job has neither outputs nor a failure. */
export type Ending = Pick<JobResult, 'cached' | 'node' | 'outputs' | 'failure' | 'attempt'>

export interface Job {
  readonly derivation: Derivation
  /** The name of its request, if it gets one of its own. */
  readonly title: string
  /** Cancels the job. */
  readonly signal: AbortSignal
  /** The mesh has the job, in the request or part with this id. */
  onAccepted(id: string): void
  onRunning(isRunning: boolean): void
}

/** The invocation whose jobs share a request. */
export interface Group {
  readonly title: string
  /** Set at an endpoint, since other endpoints may have jobs in the same request. */
  readonly share: ReportOrder['share']
  report(): BuildReport
  /** Whether its client may send more jobs. */
  mayContinue(): boolean
}

export interface QueueOptions {
  /** The id of the request that the first job begins. */
  readonly id: string
  readonly priority: number
  readonly replacesCached: boolean
  /** Without one the queue is for a single job. */
  readonly group?: Group
}

interface Pending extends PromiseWithResolvers<Ending> {
  readonly job: Job
  /** Undefined until a request has it. */
  request?: Taker
  /** Only ordinary requests have events of jobs. */
  view?: JobView
}

/** `accepted` is `local` for a part that this node keeps, which may yet join a request with another id. */
type Taker = Pick<RequestView, 'id' | 'isOpen' | 'accepted'>

export class JobQueue {
  readonly #deps: { readonly clock: Clock; readonly random: Random }
  readonly #options: QueueOptions
  /** By the name of the derivation. A cancelled job stays until the mesh has been told. */
  readonly #pending = new Map<string, Pending>()
  #unsent: Pending[] = []
  readonly #resumed: [Pending, Taker][] = []
  readonly #streams = new Map<
    string,
    { readonly request: Taker; readonly abort: AbortController }
  >()
  /** With the credentials of the latest call: those of an earlier one may have expired. */
  #requests: Requests
  #id: string
  #root: 'unknown' | 'older' | 'current' = 'unknown'
  #isSending = false
  #isGathering = false
  #isReportDue = false

  constructor(
    deps: { readonly clock: Clock; readonly random: Random },
    requests: Requests,
    options: QueueOptions,
  ) {
    this.#deps = deps
    this.#requests = requests
    this.#options = options
    this.#id = options.id
  }

  has(name: string): boolean {
    return this.#pending.has(name)
  }

  /** Throws the reason of the job's signal, and whatever keeps the mesh from running the job. */
  run(job: Job, requests: Requests): Promise<Ending> {
    const pending = this.#add(job, requests)
    this.#unsent.push(pending)
    this.#sendMore()
    return pending.promise
  }

  /** The same for a job that the request has already. */
  resume(job: Job, requests: Requests, request: Taker): Promise<Ending> {
    const pending = this.#add(job, requests)
    this.#resumed.push([pending, request])
    this.#gather()
    return pending.promise
  }

  /** Closes the open requests. The queue has no job that a client waits for. */
  close(): void {
    this.#cancelAbandoned()
    for (const { request } of [...this.#streams.values()]) {
      if (request.isOpen !== true) continue
      this.#leave(request.id)
      this.#report(request.id, true)
    }
  }

  #add(job: Job, requests: Requests): Pending {
    const { signal, derivation } = job
    signal.throwIfAborted()
    this.#requests = requests
    const pending = { job, ...Promise.withResolvers<Ending>() }
    this.#pending.set(derivation.name, pending)
    const abandon = (): void => {
      pending.reject(signal.reason)
      if (this.#unsent.includes(pending)) {
        this.#unsent = this.#unsent.filter((one) => one !== pending)
        this.#pending.delete(derivation.name)
      } else if (this.#pending.has(derivation.name)) this.#gather()
    }
    signal.addEventListener('abort', abandon, { once: true })
    return pending
  }

  // ---- submitting

  #sendMore(): void {
    if (this.#root === 'older') for (const one of this.#unsent.splice(0)) void this.#send([one])
    if (this.#isSending || this.#unsent.length === 0) return
    this.#isSending = true
    void this.#send(this.#nextPart()).finally(() => {
      this.#isSending = false
      this.#sendMore()
    })
  }

  #nextPart(): Pending[] {
    let chars = 0
    const countMax = this.#root === 'unknown' && this.#streams.size === 0 ? 1 : PART_JOBS_MAX
    const end = this.#unsent.findIndex(({ job }, at) => {
      for (const word of job.derivation.args) chars += word.length
      return at >= countMax || (at > 0 && chars > PART_CHARS_MAX)
    })
    return this.#unsent.splice(0, end < 0 ? this.#unsent.length : end)
  }

  /** Never throws. */
  async #send(part: readonly Pending[]): Promise<void> {
    try {
      const { id, request } = await this.#submit(part.map(({ job }) => job))
      for (const { job } of part) job.onAccepted(id)
      this.#taken(part, request)
    } catch (error) {
      // The mesh refuses a whole part because of one derivation.
      if (part.length > 1) for (const one of part) await this.#send([one])
      else this.#reject(part, error)
    }
  }

  async #submit(jobs: readonly Job[]): Promise<{ id: string; request: Taker }> {
    const { group, priority, replacesCached } = this.#options
    const derivations = jobs.map(({ derivation }) => derivation)
    const name = group === undefined || this.#root === 'older' ? jobs[0]?.title : group.title
    const graph = { v: 1, name, derivations, wanted: derivations.map((one) => one.name) }
    const submission = { graph, priority, replacesCached, takesCopy: true }
    if (group === undefined) {
      await this.#requests.submit(this.#id, submission)
      return { id: this.#id, request: { id: this.#id, accepted: 'owned' } }
    }
    const id = randomId(this.#deps.random, 'r')
    const answer = await this.#requests.submitPart(id, {
      ...submission,
      keepGoing: true,
      partOf: this.#id,
    })
    return { id, request: parseWith(RequestView, answered(answer), 'request') }
  }

  #taken(some: readonly Pending[], request: Taker): void {
    if (request.accepted === 'owned')
      this.#root = request.isOpen === undefined ? 'older' : 'current'
    // A request that is full or closed has a successor.
    if (request.isOpen === true) this.#id = request.id
    for (const one of some) one.request = request
    if (!this.#streams.has(request.id)) void this.#follow(request)
    if (some.some(({ job }) => job.signal.aborted)) this.#gather()
  }

  // ---- following

  /** Never throws. */
  async #follow(request: Taker): Promise<void> {
    const { id } = request
    const abort = new AbortController()
    const stream = { request, abort }
    this.#streams.set(id, stream)
    if (request.isOpen === true) this.#reportLater()
    const isBrief = request.isOpen !== undefined || request.accepted === 'local'
    let reason: unknown
    try {
      using deadline = new RootDeadline(this.#deps.clock, abort)
      for await (const event of eventsOf(this.#requests.events(id, abort.signal, isBrief))) {
        if (this.#streams.get(id) !== stream) return
        deadline.see(event)
        this.#hear(request, event)
      }
    } catch (error) {
      reason = error
    }
    if (this.#streams.get(id) !== stream) return
    this.#streams.delete(id)
    if (abort.signal.aborted) {
      reason = abort.signal.reason
      this.#cancelRequest(id)
    }
    reason ??= new MeshError('MESH0505', `the events of ${id} ended early`)
    this.#reject(this.#pendingOf(id), reason)
  }

  #hear({ id, accepted }: Taker, event: Event): void {
    if (event.type === 'results') for (const result of event.results) this.#end(result.name, result)
    else if (event.type === 'job') {
      const pending = this.#pending.get(event.job.name)
      if (pending !== undefined) pending.view = event.job
      pending?.job.onRunning(event.job.state === 'running')
    } else if (event.type === 'request') {
      for (const name of event.started ?? []) this.#pending.get(name)?.job.onRunning(true)
      if (accepted === 'owned' || event.request.accepted === 'local') return
      // This node kept the part while the root was away. Only now is it known which request took it.
      this.#leave(id)
      this.#taken(this.#pendingOf(id), event.request)
    } else if (event.type === 'end') {
      this.#streams.delete(id)
      for (const { job, view } of this.#pendingOf(id))
        this.#end(job.derivation.name, endingIn(event.request, job.derivation.name, view))
    }
  }

  #end(name: string, ending: Ending): void {
    const pending = this.#pending.get(name)
    this.#pending.delete(name)
    pending?.resolve(ending)
    // Nobody else ends the stream of an open request in which a single job was resumed.
    if (this.#options.group === undefined && pending?.request?.isOpen !== undefined)
      this.#leave(pending.request.id)
  }

  #reject(some: readonly Pending[], reason: unknown): void {
    for (const { job, reject } of some) {
      this.#pending.delete(job.derivation.name)
      reject(reason)
    }
  }

  #pendingOf(id: string): Pending[] {
    return [...this.#pending.values().filter(({ request }) => request?.id === id)]
  }

  #leave(id: string): void {
    this.#streams.get(id)?.abort.abort()
    this.#streams.delete(id)
  }

  #gather(): void {
    const act = (): void => {
      this.#isGathering = false
      // A new stream begins with the results so far.
      const resumed = this.#resumed.splice(0)
      for (const [, { id }] of resumed) this.#leave(id)
      for (const [pending, request] of resumed) this.#taken([pending], request)
      this.#cancelAbandoned()
    }
    if (this.#options.group === undefined) act()
    else if (!this.#isGathering) {
      this.#isGathering = true
      this.#deps.clock.setTimer(GATHER_MS, act)
    }
  }

  // ---- cancelling and reporting

  /** A client that has left with all of its jobs ends the request as a whole. */
  #cancelAbandoned(): void {
    const { group } = this.#options
    const isWanted = ({ job }: Pending): boolean => !job.signal.aborted
    const isAnyWanted = this.#pending.values().some(isWanted)
    for (const { request } of [...this.#streams.values()]) {
      const { id, isOpen, accepted } = request
      const all = this.#pendingOf(id)
      const abandoned = all.filter((one) => !isWanted(one))
      // The id of a kept part may stand for the whole request by the time that a cancel arrives.
      if (abandoned.length === 0 || (accepted === 'local' && isAnyWanted)) continue
      this.#reject(abandoned, undefined)
      const isWhole =
        isOpen === undefined
          ? abandoned.length === all.length
          : !isAnyWanted && group?.mayContinue() === false
      if (!isWhole) {
        for (const { job } of abandoned) void this.#cancelJob(id, job.derivation.name)
        if (group === undefined) this.#leave(id)
        continue
      }
      this.#leave(id)
      const isShared = isOpen === true && group?.share !== undefined
      if (isShared) for (const { job } of abandoned) void this.#cancelJob(id, job.derivation.name)
      // Bazel gives up all other actions when one fails.
      const hasFailed = isOpen === true && (group?.report().counts.failed ?? 0) > 0
      if (hasFailed) this.#report(id, true)
      else if (isShared) {
        this.#id = randomId(this.#deps.random, 'r')
        this.#report(id, true, { isInterrupted: true })
      } else this.#cancelRequest(id)
    }
  }

  /** Later jobs go into a new request. */
  #cancelRequest(id: string): void {
    this.#id = randomId(this.#deps.random, 'r')
    this.#requests.cancel(id).catch(() => undefined)
  }

  /** Never throws: a job that is not cancelled ends with its request. */
  async #cancelJob(request: string, name: string): Promise<void> {
    await cancelJob(this.#requests, request, name).catch(() => undefined)
  }

  #reportLater(): void {
    if (this.#isReportDue) return
    this.#isReportDue = true
    this.#deps.clock.setTimer(REPORT_MS, () => {
      this.#isReportDue = false
      for (const { request } of this.#streams.values()) {
        const { id, isOpen } = request
        // A request that has a successor closes by itself after its last job.
        if (isOpen !== true || (id !== this.#id && this.#pendingOf(id).length === 0)) continue
        this.#report(id, false)
        this.#reportLater()
      }
    })
  }

  /** A lost report does no harm: the next one has it all, and silence closes a request too. */
  #report(id: string, isLast: boolean, how: Pick<ReportOrder, 'isInterrupted'> = {}): void {
    const { group } = this.#options
    const order: ReportOrder = { report: group?.report(), isLast, share: group?.share, ...how }
    this.#requests.ask(`/api/requests/${id}/report`, JSON.stringify(order)).catch(() => undefined)
  }
}

/** Does nothing to a job that has ended. Throws MESH0601 and MESH0603. */
export async function cancelJob(requests: Requests, request: string, name: string): Promise<void> {
  const query = new URLSearchParams({ request, name }).toString()
  const listed = await requests.ask(`/api/jobs?${query}`)
  for (const { id } of parseWith(z.array(JobView), answered(listed), 'jobs')) {
    const answer = await requests.ask(`/api/jobs/${id}/cancel`, '')
    if (answer.status !== 409) answered(answer)
  }
}

/** An ordinary request tells the results of its jobs when it ends. */
function endingIn({ outputs, failures }: RequestView, name: string, job?: JobView): Ending {
  const attempt = decisiveAttempt(job?.attempts ?? [])
  return {
    cached: job?.cached === true,
    node: attempt?.node ?? null,
    outputs: outputs[name],
    failure: failures.find((failure) => failure.name === name),
    attempt,
  }
}
