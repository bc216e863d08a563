/** The worker's end of a stream of direct jobs. */
import { machineId } from '../../io/fs/machine-id.ts'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { JobRunner, LeasedSlots } from '../../worker/slots/leased-slots.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import {
  SlotHolderMessage,
  JOB_CALLS_MAX,
  WorkerMessage,
  WorkerResponse,
} from '../../wire/work/job-messages.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { decodeUnverifiedResult } from '../../wire/jobs/result.ts'
import type { EarlyOutputSink } from '../../wire/jobs/compile-action.ts'
import { InlineBlobs, storeInlineBlobs } from '../../jobs/stream/inline-blobs.ts'
import { MessageStream } from '../../formats/message-stream.ts'
import { workerResponseOf } from '../../jobs/stream/outcomes.ts'
import { isRemoteAction } from '../../wire/jobs/remote-action.ts'
import type { IncomingDirectJob } from '../../worker/slots/job-lease.ts'
import { InputRequests } from './input-requests.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Maximum total size of the unanswered jobs on one stream; further jobs are returned to the sender. */
const HELD_BYTES_MAX = 64 * 1024 * 1024

export interface ServeDirectJobsDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: BlobStore
  readonly slots: Pick<LeasedSlots, 'poolFor' | 'release'>
  readonly isRevoked: (peerId: string) => boolean
  /** The only user for whom a client's stream may speak. A node speaks for all its users. */
  readonly user?: string | undefined
  /** Called for each leased job, so that its handling does not count against the peer's rate limit. */
  readonly onJob: (blobCount: number) => void
  /** Tells the blob index at once about this node's new blobs. */
  readonly announceNow?: () => void
}

type JobMessage = Extract<SlotHolderMessage, { type: 'job' }>

interface Call {
  readonly dropped: AbortController
  readonly cancelled: AbortController
}

/** Resolves when the stream has ended. Queued jobs are dropped then; running ones finish and are reported to the root. */
export const serveDirectJobs = (deps: ServeDirectJobsDeps, channel: FrameChannel): Promise<void> =>
  new JobServer(deps, channel).serve()

class JobServer {
  readonly #deps: ServeDirectJobsDeps
  readonly #channel: FrameChannel
  readonly #stream: MessageStream
  readonly #inputs: InputRequests
  #isClosed = false
  readonly #calls = new Map<number, Call>()
  #peers: readonly PeerRecord[] = []
  #heldBytes = 0
  /** Pending blob writes. A job omits blobs sent with earlier jobs, so it must wait for their writes too. */
  readonly #storing = new SerialQueue()

  constructor(deps: ServeDirectJobsDeps, channel: FrameChannel) {
    this.#deps = deps
    this.#channel = channel
    this.#stream = new MessageStream({ ...deps, channel, isBusy: () => this.#calls.size > 0 })
    this.#inputs = new InputRequests({
      clock: deps.clock,
      send: (id, refs) =>
        void this.#stream.send(encodeObject(WorkerMessage, { type: 'want', id, refs })),
      store: (blobs) => this.#store(blobs),
    })
  }

  async serve(): Promise<void> {
    await this.#stream.read((bytes) => this.#take(bytes))
    this.#isClosed = true
    this.#inputs.close()
    for (const { dropped } of this.#calls.values()) dropped.abort()
  }

  #take(bytes: Uint8Array): void {
    const message = decodeObject(SlotHolderMessage, bytes, 'message of a job stream')
    if (message.type === 'inputs') return this.#inputs.take(message.blobs)
    const { id } = message
    if (message.type === 'withdraw') return this.#calls.get(id)?.dropped.abort()
    if (message.type === 'cancel') {
      this.#calls.get(id)?.dropped.abort()
      this.#calls.get(id)?.cancelled.abort()
      return
    }
    const { user = message.user } = this.#deps
    if (message.user !== user)
      throw new MeshError('MESH0603', `${user} sent a call of ${message.user}`)
    if (this.#calls.has(id)) throw new MeshError('MESH0210', `call ${id} is open already`)
    // Allow slack: the sender may receive a response before its call is removed here.
    if (this.#calls.size >= 2 * JOB_CALLS_MAX)
      throw new MeshError('MESH0211', `${this.#calls.size} calls are open`)
    void this.#answer(message, bytes.byteLength)
  }

  async #answer(
    message: Extract<SlotHolderMessage, { type: 'job' | 'release' }>,
    sizeBytes: number,
  ): Promise<void> {
    const { id, session, user } = message
    const holder = this.#channel.remotePeer
    const call = { dropped: new AbortController(), cancelled: new AbortController() }
    this.#calls.set(id, call)
    this.#heldBytes += sizeBytes
    try {
      let answer: WorkerResponse = { type: 'reported', id }
      if (message.type === 'job') answer = await this.#run(message, call)
      else await this.#deps.slots.release({ holder, session, user })
      // Bound memory use if the sender does not read its responses.
      if (this.#heldBytes > 2 * HELD_BYTES_MAX)
        throw new MeshError('MESH0211', `open calls hold ${this.#heldBytes} bytes`)
      await this.#stream.send(encodeObject(WorkerResponse, answer))
    } catch (error) {
      this.#deps.log.warn({ err: error, peer: holder }, 'direct job was not answered')
      this.#channel.close()
    }
    this.#heldBytes -= sizeBytes
    this.#calls.delete(id)
  }

  async #run(message: JobMessage, { dropped, cancelled }: Call): Promise<WorkerResponse> {
    const { id, derivation, record } = message
    if (record?.peerId === this.#channel.remotePeer) this.#peers = [record]
    const pool = await this.#admit(message)
    const sendEarly: EarlyOutputSink = (piece) =>
      this.#stream.send(encodeObject(WorkerMessage, { type: 'early', id, ...piece }))
    const job: IncomingDirectJob = {
      derivation,
      peers: this.#peers,
      dropped: dropped.signal,
      cancelled: cancelled.signal,
      onEarly: message.wantsEarly && sendEarly,
      askClient: message.suppliesInputs && ((refs) => this.#inputs.ask(id, refs)),
      staysQueued: message.staysQueued,
    }
    const answer = workerResponseOf(id, await pool?.run(job))
    if (answer.type === 'bounced' && pool !== undefined) return { ...answer, hasKeptBlobs: true }
    if (answer.type !== 'built' || cancelled.signal.aborted || this.#isClosed) return answer
    const inlineBlobs = new InlineBlobs(this.#deps.store)
    if (this.#stream.unsentBytes < HELD_BYTES_MAX)
      await inlineBlobs.addOutputs(Object.values(decodeUnverifiedResult(answer.result).outputs))
    // The entry node leaves large files here, and the worker of the next action will look them up.
    if (inlineBlobs.omitted.length > 0 && isRemoteAction(derivation)) this.#deps.announceNow?.()
    return {
      ...answer,
      blobs: inlineBlobs.blobs,
      omitted: inlineBlobs.omitted,
      allowsWithdrawal: true,
      machine: machineId(),
    }
  }

  /** Returns the sender's slot pool and stores the inline blobs. Stores nothing if the sender has no lease. */
  async #admit({ session, user, derivation, blobs }: JobMessage): Promise<JobRunner | undefined> {
    const { slots, isRevoked, onJob } = this.#deps
    const holder = this.#channel.remotePeer
    if (this.#heldBytes > HELD_BYTES_MAX || isRevoked(holder)) return undefined
    const pool = await slots.poolFor({ holder, session, user }, derivation)
    if (pool === undefined) return undefined
    onJob(blobs.length)
    await this.#store(blobs)
    return pool
  }

  #store(blobs: readonly Uint8Array[]): Promise<unknown> {
    const { store, log } = this.#deps
    return this.#storing
      .run(() => storeInlineBlobs(store, blobs))
      .catch((error: unknown) => log.debug({ err: error }, 'carried inputs were not stored'))
  }
}
