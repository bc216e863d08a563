/** The sending end of a stream of direct jobs, in a resident client or its node. */
import type { Clock, Timer } from '../../base/clock.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { jobKey, type Derivation, type ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { WorkerOutcome } from '../../wire/api/direct-jobs.ts'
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
import { MessageStream, type StreamLog } from './message-stream.ts'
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

export interface OutgoingJob {
  readonly session: string
  readonly user: string
  readonly derivation: Derivation
  readonly resolved: ResolvedDerivation
  readonly onEarly?: EarlyOutputSink | undefined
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

  /** Sends a job to the worker and returns its outcome. `store` has its inputs and gets its outputs. Throws only on abort. */
  async run(job: OutgoingJob, signal: AbortSignal, store: JobBlobs): Promise<WorkerOutcome> {
    const inlineBlobs = new InlineBlobs(store, this.#sentBlobs)
    const sending = this.#turn.then(() => this.#send(job, inlineBlobs, signal))
    this.#turn = sending.then(() => this.#stream.sent).catch(() => undefined)
    try {
      const call = await raceWithAbort(sending, signal)
      const answer = call && (await raceWithAbort(call.answer, signal))
      if (answer === undefined) return { kind: 'lost', mayHaveStarted: call !== undefined }
      if (answer.type === 'bounced' && !answer.hasKeptBlobs)
        this.#sentBlobs.forget(inlineBlobs.digests)
      return await this.#accept(job, answer, store)
    } catch (error) {
      void sending.then(
        (call) => this.#cancel(call),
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
    { resolved, onEarly, ...job }: OutgoingJob,
    inlineBlobs: InlineBlobs,
    signal: AbortSignal,
  ): Promise<Call | undefined> {
    if (signal.aborted) return undefined
    await inlineBlobs.addInputs(resolved)
    const record = this.#deps.self()
    const news = record === this.#sentRecord ? {} : { record }
    const call = this.#call({
      type: 'job',
      id: this.#nextId++,
      ...job,
      blobs: inlineBlobs.blobs.splice(0),
      ...news,
      ...(onEarly && { wantsEarly: true }),
    })
    if (call === undefined) return undefined
    if (onEarly !== undefined)
      this.#early.set(call.id, { sink: onEarly, bytesLeft: EARLY_OUTPUT_BYTES_MAX })
    this.#sentRecord = record
    this.#sessions.setNewest(`${job.session} ${job.user}`, true)
    return call
  }

  /** Sends a message and registers its call. Returns undefined if it cannot be sent. */
  #call(message: SlotHolderMessage): Call | undefined {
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

  #cancel(call: Call | undefined): void {
    if (call !== undefined && this.#calls.has(call.id))
      void this.#stream.send(encodeObject(SlotHolderMessage, { type: 'cancel', id: call.id }))
  }

  async #accept(
    { derivation: { name }, resolved }: OutgoingJob,
    answer: WorkerResponse,
    store: JobBlobs,
  ): Promise<WorkerOutcome> {
    const outcome = outcomeFromWorkerResponse(answer, {
      name,
      key: jobKey(resolved),
      worker: this.#channel.remotePeer,
    })
    if (answer.type !== 'built' || outcome.kind !== 'built') return outcome
    // A full disk does not fail the job here; downloading its outputs reports the error.
    const stored = await storeInlineBlobs(store, answer.blobs).catch(() => [])
    const roots = Object.values(outcome.result.outputs ?? {}).flatMap(
      (entry) => blobOf(entry) ?? [],
    )
    for (const { digest } of stored) this.#sentBlobs.add(digest)
    this.#deps.onBuilt([...answer.omitted, ...roots].map(({ digest }) => digest))
    return outcome
  }

  async #read(): Promise<void> {
    await this.#stream.read((bytes) => {
      const answer = decodeObject(WorkerMessage, bytes, 'answer of a worker')
      if (answer.type === 'early') return this.#passEarly(answer.id, answer)
      this.#early.delete(answer.id)
      this.#calls.get(answer.id)?.(answer)
      if (this.#calls.delete(answer.id) && this.#calls.size === 0) this.#closeWhenIdle()
    })
    this.#isClosed = true
    this.#idleTimer?.cancel()
    for (const resolve of this.#calls.values()) resolve(undefined)
    this.#calls.clear()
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
