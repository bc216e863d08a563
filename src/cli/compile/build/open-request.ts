/**
 * The client's side of a request that stays open while a build adds jobs. Jobs that arrive while one part is on its way
 * travel together in the next, and one stream brings all results. An older root makes an ordinary request of each part, so
 * then each part has one job.
 */
import { sleep, type Timer } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { randomId } from '../../../base/random.ts'
import {
  PRIORITY_DEFAULT,
  RequestView,
  Status,
  type Event,
  type JobResult,
  type Submission,
  type WaitClass,
} from '../../../wire/api.ts'
import type { ReportOrder } from '../../../wire/build-report.ts'
import type { Digest } from '../../../wire/digest.ts'
import type { Client } from '../../client/client.ts'
import { submitGraph } from '../../submit/submission.ts'
import { Upload } from '../../upload/upload.ts'
import type { Submittable } from '../job/derivation.ts'

const PART_JOBS_MAX = 256
/** How long new jobs gather while the workers have a queue of this build's jobs. A part costs far more than a job in it. */
const GATHER_MS = 500
/** Parts on their way at once to an older root. */
const SINGLE_PARTS_MAX = 16
/** How often a part is asked about while a slow root has not accepted it. */
const ASK_MS = 500
/** Digests that the daemon is known to have; beyond it the daemon is asked again. */
const UPLOADED_MAX = 500_000
/** Reasons to wait that no end of another job cures. A machine that sleeps may be woken by what waits for it. */
const NOT_SOON: ReadonlySet<WaitClass> = new Set(['away', 'drain', 'quarantined', 'refused'])
/** Reasons to wait because the workers are busy with other requests. */
const CROWDED: ReadonlySet<WaitClass> = new Set(['busy', 'share', 'reserved', 'power'])

const noRoot = (): MeshError => new MeshError('MESH0120', 'the root cannot be reached')

interface Pending extends PromiseWithResolvers<JobResult> {
  readonly job: Submittable
  /** The request that has accepted it. */
  request?: string
  readonly isRebuild?: true
}

interface Ended {
  readonly result: JobResult
  readonly request: string
  readonly isRebuilt: boolean
}

export class OpenRequest {
  readonly #client: Client
  readonly #name: string
  readonly #onRequest: (id: string) => void
  readonly #pending = new Map<string, Pending>()
  readonly #unsent: Pending[] = []
  /** A request runs a name once, so a second compile of the same job gets no new result. */
  readonly #ended = new Map<string, Ended>()
  readonly #streams = new Map<string, AbortController>()
  readonly #uploaded = new Set<Digest>()
  #id: string
  /** The request that has accepted the last part. */
  #joinedId: string | undefined
  #isRootOlder = false
  #sending = 0
  /** Jobs of the request that workers have, as the root said last. */
  #runningCount = 0
  #wasLastCached = false
  #gathering: Timer | undefined
  /** None of its jobs runs, because the workers are busy with others. */
  isCrowded = false

  constructor(
    client: Client,
    { id, name }: { readonly id: string; readonly name: string },
    onRequest: (id: string) => void,
  ) {
    this.#client = client
    this.#id = id
    this.#name = name
    this.#onRequest = onRequest
  }

  /** Throws MESH0304 if the request is cancelled, and whatever keeps the mesh from running the job. */
  run(job: Submittable): Promise<JobResult> {
    const { name } = job.derivation
    const ended = this.#ended.get(name)
    if (ended !== undefined) return Promise.resolve(ended.result)
    let pending = this.#pending.get(name)
    if (pending === undefined) {
      pending = { job, ...Promise.withResolvers<JobResult>() }
      this.#pending.set(name, pending)
      this.#unsent.push(pending)
      queueMicrotask(() => this.#sendMore())
    }
    return pending.promise
  }

  /** Has a job built again, once, whose output no node has: a cached result outlives its output. Throws like `run`. */
  rebuild(job: Submittable): Promise<JobResult> {
    const { name } = job.derivation
    const ended = this.#ended.get(name)
    if (ended === undefined || ended.isRebuilt || this.#isRootOlder) return this.run(job)
    const { request } = ended
    const pending: Pending = {
      job,
      request,
      isRebuild: true,
      ...Promise.withResolvers<JobResult>(),
    }
    this.#ended.delete(name)
    this.#pending.set(name, pending)
    this.#client
      .send(
        RequestView,
        'POST',
        `/api/requests/${request}/lost?derivation=${encodeURIComponent(name)}`,
      )
      .catch((error: unknown) => this.#reject([pending], error))
    return pending.promise
  }

  /** Never throws: the build goes on without its report. */
  async report(order: ReportOrder): Promise<void> {
    if (this.#isRootOlder || !this.#streams.has(this.#id)) return
    const path = `/api/requests/${this.#id}/report`
    await this.#client.send(RequestView, 'POST', path, order).catch(() => undefined)
  }

  /** Cancels all that has not ended. Later jobs go into a new request. Never throws. */
  async cancel(reason: unknown): Promise<void> {
    const ids = [...this.#streams.keys()]
    this.leave(reason)
    this.#id = randomId(this.#client.context.random, 'r')
    await Promise.all(ids.map((id) => this.#cancel(id)))
  }

  /** Stops following, and fails all jobs that have not ended. */
  leave(reason: unknown): void {
    for (const stream of this.#streams.values()) stream.abort()
    this.#streams.clear()
    this.#ended.clear()
    this.#uploaded.clear()
    this.#unsent.length = 0
    this.#stopGathering()
    this.#runningCount = 0
    this.isCrowded = false
    this.#reject([...this.#pending.values()], reason)
  }

  /**
   * Whether the unsent jobs would only queue at the root: it has another job for each one that runs, and more than wait
   * here. A cache hit would not queue, and hits come in runs.
   */
  #mayGather(): boolean {
    if (this.#isRootOlder || this.#wasLastCached || this.#runningCount === 0) return false
    const unsentCount = this.#unsent.length
    const queuedCount = this.#pending.size - unsentCount - this.#runningCount
    return queuedCount > Math.max(this.#runningCount, unsentCount) && unsentCount < PART_JOBS_MAX
  }

  #stopGathering(): void {
    this.#gathering?.cancel()
    this.#gathering = undefined
  }

  #sendMore(): void {
    if (this.#unsent.length > 0 && this.#mayGather())
      this.#gathering ??= this.#client.context.clock.setTimer(GATHER_MS, () => this.#sendNow())
    else this.#sendNow()
  }

  #sendNow(): void {
    this.#stopGathering()
    while (this.#unsent.length > 0 && this.#sending < (this.#isRootOlder ? SINGLE_PARTS_MAX : 1)) {
      const part = this.#unsent.splice(0, this.#isRootOlder ? 1 : PART_JOBS_MAX)
      this.#sending += 1
      void this.#send(part)
        .catch((error: unknown) => this.#reject(part, error))
        .finally(() => {
          this.#sending -= 1
          this.#sendMore()
        })
    }
  }

  async #send(part: readonly Pending[]): Promise<void> {
    const client = this.#client
    const derivations = part.map(({ job }) => job.derivation)
    const wanted = derivations.map(({ name }) => name)
    const submission: Submission = {
      graph: { v: 1, name: this.#name, derivations, wanted },
      partOf: this.#id,
      priority: PRIORITY_DEFAULT,
      keepGoing: true,
      noWait: true,
      takesCopy: true,
    }
    const { upload, digests } = this.#uploadOf(part)
    const way = { client, context: client.context, upload }
    const view = await this.#untilOwned(await submitGraph(way, submission, () => undefined))
    if (this.#uploaded.size > UPLOADED_MAX) this.#uploaded.clear()
    for (const digest of digests) this.#uploaded.add(digest)
    // Another process of this build may have cancelled the request to compile locally. That ends no later compile.
    if (view.state === 'cancelled' && view.id === submission.partOf && view.id !== this.#joinedId) {
      this.#id = randomId(client.context.random, 'r')
      this.#unsent.unshift(...part.filter((one) => this.#isPending(one)))
      return
    }
    this.#joinedId = view.id
    // All of the part was given up while it was on its way.
    if (!part.some((one) => this.#isPending(one)) && !this.#streams.has(view.id)) {
      await this.#cancel(view.id)
      return
    }
    for (const one of part) one.request = view.id
    this.#isRootOlder = view.isOpen === undefined
    this.#runningCount = view.counts.running
    if (!this.#isRootOlder) this.#id = view.id
    if (this.#streams.has(view.id)) return
    if (!this.#isRootOlder) this.#onRequest(view.id)
    void this.#follow(view.id)
  }

  #uploadOf(part: readonly Pending[]): { upload: Upload; digests: Digest[] } {
    const upload = new Upload()
    for (const { job } of part)
      for (const [layer, blobs] of job.blobs)
        if (!this.#uploaded.has(layer))
          for (const blob of blobs) if (!this.#uploaded.has(blob.ref.digest)) upload.add(blob)
    return { upload, digests: upload.blobs.map(({ ref }) => ref.digest) }
  }

  /** The daemon keeps a part that the root does not accept within seconds. A root that is merely slow is waited for. */
  async #untilOwned(first: RequestView): Promise<RequestView> {
    const client = this.#client
    let view = first
    while (view.accepted === 'local') {
      if (!(await client.json(Status, '/api/status')).root.connected) {
        await this.#cancel(first.id)
        throw noRoot()
      }
      await sleep(client.context.clock, ASK_MS)
      view = await client.json(RequestView, `/api/requests/${first.id}`)
    }
    return view
  }

  async #follow(id: string): Promise<void> {
    const stream = new AbortController()
    this.#streams.set(id, stream)
    try {
      for await (const event of this.#client.events(id, stream.signal, () => undefined, {
        isBrief: true,
      }))
        this.#hear(id, event)
    } catch (error) {
      this.#uploaded.clear()
      this.#reject(this.#pendingOf(id), error)
    } finally {
      if (this.#streams.get(id) === stream) this.#streams.delete(id)
    }
  }

  #hear(id: string, event: Event): void {
    if (event.type === 'results') {
      for (const result of event.results) this.#end(id, result)
      this.#wasLastCached = event.results.some(({ cached }) => cached)
      this.#sendMore()
    } else if (event.type === 'notice' && event.root === 'lost') throw noRoot()
    else if (event.type === 'request') {
      const why = event.request.why?.class ?? 'other'
      this.isCrowded = CROWDED.has(why)
      this.#runningCount = event.request.counts.running
      if (NOT_SOON.has(why))
        void this.cancel(new MeshError('MESH0302', 'no worker takes jobs now; see mesh nodes'))
    } else if (event.type === 'end') {
      const { outputs, failures, counts, state } = event.request
      for (const { job } of this.#pendingOf(id)) {
        const { name } = job.derivation
        const failure = failures.find((one) => one.name === name)
        const result = {
          name,
          job: failure?.job ?? '',
          cached: counts.built === 0,
          node: null,
          buildMs: 0,
        }
        if (outputs[name] !== undefined || failure !== undefined)
          this.#end(id, { ...result, outputs: outputs[name], failure })
      }
      const code = state === 'cancelled' ? 'MESH0304' : 'MESH0001'
      this.#reject(this.#pendingOf(id), new MeshError(code, `the request ${id} is ${state}`))
      this.#ended.clear()
    }
  }

  #end(request: string, result: JobResult): void {
    // The daemon may have evicted a blob.
    if (result.failure?.code === 'MESH0501') this.#uploaded.clear()
    const pending = this.#pending.get(result.name)
    this.#ended.set(result.name, { result, request, isRebuilt: pending?.isRebuild === true })
    pending?.resolve(result)
    this.#pending.delete(result.name)
  }

  #reject(some: readonly Pending[], reason: unknown): void {
    for (const one of some.filter((each) => this.#isPending(each))) {
      this.#pending.delete(one.job.derivation.name)
      one.reject(reason)
    }
  }

  #isPending(one: Pending): boolean {
    return this.#pending.get(one.job.derivation.name) === one
  }

  #pendingOf(id: string): Pending[] {
    return [...this.#pending.values()].filter(({ request }) => request === id)
  }

  async #cancel(id: string): Promise<void> {
    await this.#client
      .send(RequestView, 'POST', `/api/requests/${id}/cancel`)
      .catch(() => undefined)
  }
}
