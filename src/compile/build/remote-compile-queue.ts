/** Runs the compiles of one build through the job queue: offers their inputs, and gives up when the mesh cannot run them soon. */
import * as z from 'zod'
import { sleep } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import { JobQueue } from '../../jobs/job-queue.ts'
import type { JobTable } from '../../jobs/job-table.ts'
import type { JobOutcome, Job, JobApi, Part } from '../../jobs/port.ts'
import {
  CacheValidityStamp,
  JobView,
  PRIORITY_DEFAULT,
  RequestView,
  Status,
  type Event,
  type WaitReasonKind,
} from '../../wire/api/api.ts'
import type { BuildReport } from '../../wire/jobs/build-report.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { Client } from '../../client/api/client.ts'
import { submitGraph } from '../../client/submit/submission.ts'
import { Upload } from '../../client/upload/upload.ts'
import type { DerivationWithBlobs } from '../job/derivation.ts'
import { cancellationOf, CancelledByUser, type OwnCancels } from './cancellation.ts'
import { DirectPort } from './direct-port.ts'
import { noRoot } from './watchdog.ts'
import type { TransferOptions } from '../../client/remote/node-port.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { JobInputs } from './job-inputs.ts'
import { OutputDownloads } from './output-downloads.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

/** Poll interval while waiting for a slow root to accept a batch of jobs. */
const ASK_MS = 500
/** A build that has slots waits this long for a new leader. Without slots it compiles locally at once. */
const FAIL_OVER_MS = 15_000
/** Wait reasons that a finishing job will not clear. Excludes powered-off machines, which a waiting job may wake. */
const NOT_SOON: ReadonlySet<WaitReasonKind> = new Set(['away', 'drain', 'quarantined', 'refused'])
/** Wait reasons that mean the workers are busy with other requests. */
const CROWDED: ReadonlySet<WaitReasonKind> = new Set(['busy', 'share', 'reserved', 'power'])
/** Further wait reasons of a healthy mesh. */
const DELIBERATE: ReadonlySet<WaitReasonKind> = new Set(['held', 'faster', 'locality'])
const CANCEL_PATH = /^\/api\/\w+\/([^/]+)\/cancel$/

export type JobHooks = Pick<Job, 'onEarly' | 'onRunning' | 'costMs'>

type NamedOutcome = JobOutcome & { readonly name: string }

interface Owner {
  readonly id: string
  readonly name: string
  /** Whether this is the resident process. A process that serves a single compile does not use slots. */
  readonly isResident: boolean
  readonly ownCancels: OwnCancels
  /** How long to wait for a lost root. By default, only a build with slots waits. */
  readonly rootWaitMs?: number | undefined
  /** Predicts the root's cache lookup. Never rejects. */
  readonly isCached: (derivation: Derivation) => Promise<boolean>
  /** The table of the build's scheduler, and a call after each change of it. */
  readonly slots?: JobTable
  readonly onChange?: () => void
  /** Adds a line to the debug log. */
  readonly note?: (event: string) => void
  report(): BuildReport
  onRequest(id: string): void
}

export class RemoteCompileQueue {
  readonly queue: JobQueue
  /** True while none of the build's jobs runs because the workers are busy with other requests. */
  isCrowded = false
  readonly #client: Client
  readonly #owner: Owner
  readonly #jobApi: JobApi
  readonly #inputs: JobInputs
  readonly #downloads: OutputDownloads
  /** The requests whose jobs run or wait for their turn. */
  readonly #working = new Set<string>()
  #withdrawing: Promise<void> | undefined
  #isRootLost = false
  /** Audits are assumed until the root has said whether it makes any. */
  #mayBeAudited = true
  #request: RequestView | undefined
  #isClosed = false

  constructor(client: Client, owner: Owner) {
    this.#client = client
    this.#owner = owner
    this.#inputs = new JobInputs(client, owner.isCached)
    this.#downloads = new OutputDownloads(client, owner)
    const post = (path: string, body?: unknown): Promise<unknown> => {
      const [, cancelled] = CANCEL_PATH.exec(path) ?? []
      if (cancelled !== undefined) owner.ownCancels.add(cancelled)
      return client.send(z.unknown(), 'POST', path, body)
    }
    this.#jobApi = {
      submit: (_id, part) => this.#submit(part),
      cancel: (id) => post(pathOf('POST /api/requests/{id}/cancel', { id })),
      get: (path) => client.json(z.unknown(), path),
      post,
      events: (id, signal) => this.#events(id, signal),
      direct: owner.isResident
        ? new DirectPort(client, this.#inputs, this.#downloads, owner.note)
        : undefined,
    }
    this.queue = new JobQueue(client.context, this.#jobApi, {
      id: owner.id,
      priority: PRIORITY_DEFAULT,
      replacesCached: false,
      areJobsPure: true,
      table: owner.slots,
      onChange: owner.onChange,
      waitPolicy: { waitMs: () => this.#patienceMs, error: noRoot },
      group: {
        title: owner.name,
        share: undefined,
        report: () => owner.report(),
        mayContinue: () => true,
      },
    })
  }

  /** An upload counts as work, because it fails by itself when it stalls. */
  get isWorking(): boolean {
    return this.#inputs.isUploading || this.#working.size > 0
  }

  get #patienceMs(): number {
    if (this.#isRootLost) return 0
    const hasSlots = this.queue.slotCount > 0 || this.queue.hasUnreported
    return this.#owner.rootWaitMs ?? (hasSlots ? FAIL_OVER_MS : 0)
  }

  /** Runs a job. Calls `onEarly` at most once. Throws the mesh's error, or that of reading an input. */
  async run(
    submittable: DerivationWithBlobs,
    signal: AbortSignal,
    { onEarly, ...hooks }: JobHooks = {},
  ): Promise<NamedOutcome> {
    let isDelivered = false
    const once = (bytes: Buffer): void => {
      if (!isDelivered) onEarly?.(bytes)
      isDelivered = true
    }
    const start = (job: Job): Promise<JobOutcome> =>
      this.queue.run({ ...job, ...hooks, onEarly: onEarly && once }, this.#jobApi)
    const { name: usual } = submittable.derivation
    const unique = (): string => randomId(this.#client.context.random, usual, 4)
    // A request runs each name once, and an identical compile may get cancelled.
    const name = this.#isTaken(usual) ? unique() : usual
    const outcome = await this.#attempt(submittable, { name, signal, uploadsFirst: false }, start)
    if (outcome.failure?.code !== 'MESH0501') return outcome
    // An upload on demand came too late, or the node has evicted an input.
    return await this.#attempt(submittable, { name: unique(), signal, uploadsFirst: true }, start)
  }

  #isTaken(name: string): boolean {
    return this.queue.has(name) || this.#inputs.has(name)
  }

  /** Keeps the job's inputs available until it has ended. */
  async #attempt(
    submittable: DerivationWithBlobs,
    {
      name,
      signal,
      uploadsFirst,
    }: { readonly name: string; readonly signal: AbortSignal; readonly uploadsFirst: boolean },
    start: (job: Job) => Promise<JobOutcome>,
  ): Promise<NamedOutcome> {
    const derivation = { ...submittable.derivation, name }
    using inputs = this.#inputs.open(name, submittable)
    await (uploadsFirst ? this.#inputs.upload(inputs) : this.#inputs.offer(inputs, derivation))
    // The build may have finished locally meanwhile. A request opened now would never be closed.
    if (this.#isClosed) throw new Error('the build has ended')
    const stop = AbortSignal.any([signal, inputs.failed.signal])
    const outcome = await start({ derivation, title: this.#owner.name, signal: stop })
    // A worker with the only copy of the inputs could prevent its own audit.
    if (this.#mayBeAudited && outcome.outputs && !outcome.cached)
      await this.#inputs.uploadRest(inputs)
    return { ...outcome, name }
  }

  /** Reruns a job whose output was lost. Throws the errors of `run`, or MESH0501 if the root does not support this. */
  async rebuild(
    submittable: DerivationWithBlobs,
    name: string,
    signal: AbortSignal,
  ): Promise<JobOutcome> {
    const request = this.#request
    if (request?.isOpen === undefined || this.#isTaken(name))
      throw new MeshError('MESH0501', `no node has the output of ${name}`)
    return await this.#attempt(submittable, { name, signal, uploadsFirst: true }, async (job) => {
      await this.#jobApi.post(
        pathOf('POST /api/requests/{id}/lost', { id: request.id, query: { derivation: name } }),
      )
      return await this.queue.resume(job, this.#jobApi, request)
    })
  }

  /** Returns the verified bytes of an output. Needs no open request. Throws MESH0501 if no node has it. */
  async download(
    ref: BlobRef,
    { blobs, ...options }: Pick<JobOutcome, 'blobs'> & TransferOptions = {},
  ): Promise<Buffer> {
    const bytes = blobs?.get(ref.digest) ?? (await this.#downloads.get(ref, options))
    return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  }

  /** Asks the root why a job has ended with neither outputs nor a failure. */
  async whyCancelled({ job }: JobOutcome): Promise<MeshError> {
    const client = this.#client
    const id =
      job === undefined
        ? this.#request?.id
        : (await client.call('GET /api/jobs/{id}', JobView, { id: job })).request
    if (id === undefined) return new MeshError('MESH0304', 'the job was cancelled')
    const request = await client.call('GET /api/requests/{id}', RequestView, { id })
    await this.#withdrawing
    const error = cancellationOf(request, job, this.#owner.ownCancels)
    if (request.endedAt !== null && !(error instanceof CancelledByUser))
      this.queue.avoid(request.id)
    return error
  }

  close(options: { readonly isLast: boolean }): Promise<void> {
    this.#isClosed = true
    return this.queue.close(options).finally(() => this.#inputs[Symbol.dispose]())
  }

  /** Submits a part and waits until the root accepts it. Gives up only if the root is disconnected, not if it is slow. */
  async #submit(part: Part): Promise<RequestView> {
    const client = this.#client
    const { context } = client
    const sinceMs = context.clock.nowMs()
    const first = await submitGraph(
      { client, context, upload: new Upload() },
      { ...part, noWait: true },
      () => undefined,
    )
    let view = first
    while (view.accepted === 'local') {
      const isOverdue = context.clock.nowMs() - sinceMs >= this.#patienceMs
      if (isOverdue && !(await this.#reachesRoot())) {
        this.#isRootLost = true
        await (this.#withdrawing = this.#withdraw(first.id, part.partOf ?? first.id))
        throw noRoot()
      }
      await sleep(context.clock, ASK_MS)
      view = await client
        .call('GET /api/requests/{id}', RequestView, { id: first.id })
        .catch((error: unknown) => {
          if (isOverdue) throw error
          return first
        })
    }
    this.#isRootLost = false
    this.#mayBeAudited = view.mayBeAudited ?? true
    if (view.isOpen === true && view.id !== this.#request?.id) this.#owner.onRequest(view.id)
    return (this.#request = view)
  }

  /** A node or relay that has lost its parents answers in the root's place, but knows no invalidations. */
  async #reachesRoot(): Promise<boolean> {
    if (!(await this.#client.call('GET /api/status', Status)).root.connected) return false
    const stamp = await this.#client
      .call('GET /api/cache-stamp', CacheValidityStamp)
      .catch(() => undefined)
    return stamp?.invalidations !== null
  }

  /** Removes a part from the node's outbox. If the root has got the part meanwhile, that cancels its whole request. */
  async #withdraw(part: string, request: string): Promise<void> {
    const { data } = RequestView.safeParse(await this.#jobApi.cancel(part).catch(() => undefined))
    if (data?.accepted !== 'local') this.#owner.ownCancels.add(data?.id ?? request)
  }

  async *#events(id: string, signal: AbortSignal): AsyncGenerator<Event> {
    try {
      for await (const event of this.#client.events(id, signal, () => undefined, {
        isBrief: true,
      })) {
        if (event.type === 'end' && id === this.#request?.id) this.#request = event.request
        if (event.type === 'request') {
          const why = event.request.why?.class ?? 'other'
          this.isCrowded = CROWDED.has(why) && this.queue.slotCount === 0
          if (event.request.counts.running > 0 || CROWDED.has(why) || DELIBERATE.has(why))
            this.#working.add(id)
          else this.#working.delete(id)
          if (NOT_SOON.has(why))
            void this.queue.cancel(
              new MeshError('MESH0302', 'no worker takes jobs now; see mesh nodes'),
            )
        }
        yield event
      }
    } finally {
      this.isCrowded = false
      this.#working.delete(id)
    }
  }
}
