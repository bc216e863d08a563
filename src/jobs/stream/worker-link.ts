/** The sending end of a stream of direct jobs, in a resident client or its node. */
import type { Clock, Timer } from '../../base/clock.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { jobKey, type Derivation, type ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { MeshError } from '../../base/errors.ts'
import type { SlotOutcome, SlotHooks } from '../port.ts'
import {
  SlotHolderMessage,
  JOB_CALLS_MAX,
  JOB_MESSAGE_BYTES_MAX,
  WorkerMessage,
  type WorkerResponse,
} from '../../wire/work/job-messages.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { blobOf } from '../../wire/core/tree.ts'
import { EARLY_OUTPUT_BYTES_MAX, type EarlyOutputSink } from '../../wire/jobs/compile-action.ts'
import { InlineBlobs, SentBlobTracker, storeInlineBlobs, type JobBlobs } from './inline-blobs.ts'
import { MessageStream, type StreamLog } from '../../formats/message-stream.ts'
import { outcomeFromWorkerResponse } from './outcomes.ts'

/** Time that an idle stream stays open for the next build. */
const LINK_IDLE_MS = 3_600_000
/** Maximum number of tracked sessions. An evicted session's slots end by their idle timeout. */
const SESSIONS_MAX = 1_024

export interface WorkerLinkDeps {
  readonly clock: Clock
  readonly log: StreamLog
  /** The record of the node that holds the slots. */
  readonly self: () => PeerRecord
  /** Called with the digests of each result's blobs, which can be fetched from the worker. */
  readonly onBuilt: (digests: readonly Digest[]) => void
}

export interface OutgoingJob extends SlotHooks {
  readonly session: string
  readonly user: string
  readonly derivation: Derivation
  readonly resolved: ResolvedDerivation
  /** Lets the worker ask for any blob of the job's `JobBlobs`, which must therefore hold only this job's inputs. */
  readonly suppliesInputs?: boolean
}

interface Call {
  readonly id: number
  /** The worker's response; undefined if the stream ends first. */
  readonly answer: Promise<WorkerResponse | undefined>
}

export class WorkerLink {
  readonly closed: Promise<void>
  readonly #deps: WorkerLinkDeps
  readonly #channel: FrameChannel
  readonly #stream: MessageStream
  readonly #sentBlobs = new SentBlobTracker()
  readonly #calls = new Map<number, (answer: WorkerResponse | undefined) => void>()
  /** The calls that still expect pieces of an early output. */
  readonly #early = new Map<number, { readonly sink: EarlyOutputSink; bytesLeft: number }>()
  /** The inputs of the open calls that supply them on request. */
  readonly #inputs = new Map<number, JobBlobs>()
  #wantCount = 0
  #allowsWithdrawal = false
  readonly #sessions = new BoundedMap<string, true>(SESSIONS_MAX)
  /** Serializes the packing and sending of jobs, since each omits the blobs sent with earlier jobs. */
  #turn: Promise<unknown> = Promise.resolve()
  #sentRecord: PeerRecord | undefined
  #idleTimer: Timer | undefined
  #nextId = 0
  #isClosed = false

  constructor(deps: WorkerLinkDeps, channel: FrameChannel) {
    this.#deps = deps
    this.#channel = channel
    this.#stream = new MessageStream({ ...deps, channel, isBusy: () => this.#calls.size > 0 })
    this.#closeWhenIdle()
    this.closed = this.#read()
  }

  /** Sends a job to the worker and returns its outcome. `jobBlobs` has its inputs and gets its outputs. Throws only on abort. */
  async run(job: OutgoingJob, signal: AbortSignal, jobBlobs: JobBlobs): Promise<SlotOutcome> {
    const inlineBlobs = new InlineBlobs(jobBlobs, this.#sentBlobs)
    const sending = this.#turn.then(() => this.#send(job, { jobBlobs, inlineBlobs }, signal))
    this.#turn = sending.then(() => this.#stream.sent).catch(() => undefined)
    try {
      const call = await raceWithAbort(sending, signal)
      const answer = call && (await raceWithAbort(call.answer, signal))
      if (answer === undefined) return { kind: 'lost', mayHaveStarted: call !== undefined }
      if (answer.type === 'bounced' && !answer.hasKeptBlobs)
        this.#sentBlobs.forget(inlineBlobs.digests)
      return await this.#accept(job, answer, jobBlobs)
    } catch (error) {
      void sending.then(
        (call) => this.#tell('cancel', call),
        () => undefined,
      )
      signal.throwIfAborted()
      this.#deps.log.warn(
        { err: error, peer: this.#channel.remotePeer },
        'direct job has no usable answer',
      )
      return { kind: 'lost', mayHaveStarted: true }
    }
  }

  async release(session: string, user: string): Promise<void> {
    if (this.#sessions.delete(`${session} ${user}`))
      await this.#call({ type: 'release', id: this.#nextId++, session, user })?.answer
  }

  close(): void {
    this.#channel.close()
  }

  async #send(
    { resolved, onEarly, suppliesInputs, withdrawn, ...job }: OutgoingJob,
    { jobBlobs, inlineBlobs }: { readonly jobBlobs: JobBlobs; readonly inlineBlobs: InlineBlobs },
    signal: AbortSignal,
  ): Promise<Call | undefined> {
    if (signal.aborted) return undefined
    await inlineBlobs.addInputs(resolved)
    const record = this.#deps.self()
    const news = record === this.#sentRecord ? {} : { record }
    const staysQueued = withdrawn !== undefined && this.#allowsWithdrawal
    const call = this.#call({
      type: 'job',
      id: this.#nextId++,
      ...job,
      blobs: inlineBlobs.blobs.splice(0),
      ...news,
      ...(onEarly && { wantsEarly: true }),
      ...(suppliesInputs && { suppliesInputs }),
      ...(staysQueued && { staysQueued }),
    })
    if (call === undefined) return undefined
    if (suppliesInputs) this.#inputs.set(call.id, jobBlobs)
    if (staysQueued) void withdrawn.then(() => this.#tell('withdraw', call))
    if (onEarly !== undefined)
      this.#early.set(call.id, { sink: onEarly, bytesLeft: EARLY_OUTPUT_BYTES_MAX })
    this.#sentRecord = record
    this.#sessions.setNewest(`${job.session} ${job.user}`, true)
    return call
  }

  /** Sends a message and registers its call. Returns undefined if it cannot be sent. */
  #call(message: Extract<SlotHolderMessage, { type: 'job' | 'release' }>): Call | undefined {
    const bytes = encodeObject(SlotHolderMessage, message)
    if (
      this.#isClosed ||
      this.#calls.size >= JOB_CALLS_MAX ||
      bytes.byteLength > JOB_MESSAGE_BYTES_MAX
    )
      return undefined
    const { promise, resolve } = Promise.withResolvers<WorkerResponse | undefined>()
    this.#calls.set(message.id, resolve)
    this.#idleTimer?.cancel()
    void this.#stream.send(bytes)
    return { id: message.id, answer: promise }
  }

  #tell(type: 'cancel' | 'withdraw', call: Call | undefined): void {
    if (call !== undefined && this.#calls.has(call.id))
      void this.#stream.send(encodeObject(SlotHolderMessage, { type, id: call.id }))
  }

  async #accept(
    { derivation: { name }, resolved }: OutgoingJob,
    answer: WorkerResponse,
    jobBlobs: JobBlobs,
  ): Promise<SlotOutcome> {
    const outcome = outcomeFromWorkerResponse(answer, {
      name,
      key: jobKey(resolved),
      worker: this.#channel.remotePeer,
    })
    if (answer.type !== 'built' || outcome.kind !== 'built') return outcome
    // A full disk does not fail the job here; downloading its outputs reports the error.
    const stored = await storeInlineBlobs(jobBlobs, answer.blobs).catch(() => [])
    const roots = Object.values(outcome.result.outputs ?? {}).flatMap(
      (entry) => blobOf(entry) ?? [],
    )
    for (const { digest } of stored) this.#sentBlobs.add(digest)
    this.#deps.onBuilt([...answer.omitted, ...roots].map(({ digest }) => digest))
    this.#allowsWithdrawal = answer.allowsWithdrawal === true
    return { ...outcome, allowsWithdrawal: this.#allowsWithdrawal, machine: answer.machine }
  }

  async #read(): Promise<void> {
    await this.#stream.read((bytes) => {
      const answer = decodeObject(WorkerMessage, bytes, 'answer of a worker')
      if (answer.type === 'early') return this.#passEarly(answer.id, answer)
      if (answer.type === 'want') return this.#supply(this.#inputs.get(answer.id), answer.refs)
      this.#inputs.delete(answer.id)
      this.#early.delete(answer.id)
      this.#calls.get(answer.id)?.(answer)
      if (this.#calls.delete(answer.id) && this.#calls.size === 0) this.#closeWhenIdle()
    })
    this.#isClosed = true
    this.#idleTimer?.cancel()
    for (const resolve of this.#calls.values()) resolve(undefined)
    this.#calls.clear()
  }

  /** Answers in the order of the requests. Throws MESH0211 if the worker asks without reading the answers. */
  #supply(jobBlobs: JobBlobs | undefined, refs: readonly BlobRef[]): void {
    if ((this.#wantCount += 1) > JOB_CALLS_MAX)
      throw new MeshError('MESH0211', `${this.#wantCount} requests for inputs are open`)
    this.#turn = this.#turn.then(async () => {
      const wanted = jobBlobs && new InlineBlobs(jobBlobs)
      await wanted?.addWanted(refs)
      await this.#stream.send(
        encodeObject(SlotHolderMessage, { type: 'inputs', blobs: wanted?.blobs ?? [] }),
      )
      this.#wantCount -= 1
    })
  }

  #passEarly(id: number, piece: Parameters<EarlyOutputSink>[0]): void {
    const early = this.#early.get(id)
    if (early === undefined || piece.bytes.byteLength === 0) return
    early.bytesLeft -= piece.bytes.byteLength
    if (early.bytesLeft >= 0) void early.sink(piece)
    if (piece.isLast) this.#early.delete(id)
  }

  #closeWhenIdle(): void {
    this.#idleTimer = this.#deps.clock.setTimer(LINK_IDLE_MS, () => this.close())
  }
}
