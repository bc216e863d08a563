/**
 * The client half of `/mesh/cas/1`: exposes a peer as a `BlobSource`.
 *
 * A window bounds the bytes in flight or unread. Large blobs are requested in slices and small ones in batches, with
 * pipelining. Requests fail independently.
 */
import type { Clock } from '../../base/clock.ts'
import {
  DATA_BYTES_MAX,
  FEATURE_BATCH,
  FEATURE_CHUNKS,
  FEATURE_LISTINGS,
  GET_ITEMS_MAX,
  HAVE_ITEMS_MAX,
  LISTINGS_BYTES_MAX,
  type CasMessage,
  type DataPiece,
} from '../../wire/blobs/cas-messages.ts'
import { BATCH_HEAD_BYTES, encodeBlobHeader } from '../../wire/blobs/blob-batch.ts'
import { CHUNKED_BYTES_MIN, type ChunkList } from '../../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import {
  CHUNK_LIST_TIMEOUT_MS,
  SMALL_BLOB_BYTES_MAX,
  SourceError,
  type BatchFetchOptions,
  type BlobSource,
  type FetchRange,
  type SizeOptions,
} from '../blob-source.ts'
import { WeightedSemaphore } from '../weighted-semaphore.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { splitIntoBatches } from '../fetch/batches.ts'
import { withExactLength } from '../http-body.ts'
import { unzstd } from '../../formats/unzstd.ts'
import { PendingBatch } from './pending-batch.ts'
import { decompressPiece } from '../../formats/transfer-compression.ts'
import { awaitWithTimeout } from '../stall-limit.ts'
import { PendingGet, type GetResponseEvent, type RequestedRange } from './get.ts'
import { parseReceivedChunkList } from './received-chunk-list.ts'
import { PendingReplies } from './replies.ts'
import { activityOf } from '../fetch/progress.ts'
import { LinkWaiters, type LinkWaiter } from './link-waiters.ts'

/** Maximum number of bytes requested but not yet consumed, across all requests. */
const ASKED_BYTES_MAX = 8 * 1024 * 1024
const SLICE_BYTES = 1024 * 1024
/** Maximum number of pipelined requests per blob or list of blobs. */
const AHEAD_MAX = 4
/** Maximum number of open requests; below the server's limit. */
const REQUESTS_MAX = 48

type HaveReply = Extract<CasMessage, { type: 'haveReply' }>
type ChunksReply = Extract<CasMessage, { type: 'chunksReply' }>

interface Sender {
  send(message: CasMessage): void
}

export class CasRequester implements BlobSource {
  readonly name: string
  readonly kind = 'peer'
  readonly #clock: Clock
  readonly #sender: Sender
  readonly #supports: (feature: string) => Promise<boolean>
  readonly #window = new WeightedSemaphore({ bytesMax: ASKED_BYTES_MAX })
  readonly #semaphore = new WeightedSemaphore({ bytesMax: REQUESTS_MAX })
  readonly #gets = new Map<number, PendingGet>()
  readonly #batches = new Map<number, PendingBatch>()
  readonly #haves = new PendingReplies<HaveReply>()
  readonly #lists = new PendingReplies<ChunksReply>()
  readonly #listings = new PendingReplies<readonly Uint8Array[]>()
  /** Data received so far for each unfinished request for directory listings. */
  readonly #listingPieces = new Map<number, Uint8Array[]>()
  readonly #waiters: LinkWaiters
  #lastId = 0
  #ended: SourceError | undefined

  constructor(
    deps: { readonly clock: Clock; readonly sender: Sender },
    options: {
      readonly name: string
      /** Whether the peer announced a feature; resolves after the handshake, or when the channel closes. */
      readonly supports: (feature: string) => Promise<boolean>
    },
  ) {
    this.name = options.name
    this.#supports = options.supports
    this.#clock = deps.clock
    this.#waiters = new LinkWaiters(deps.clock)
    this.#sender = deps.sender
  }

  async fetch(ref: BlobRef, range: FetchRange): Promise<AsyncIterable<Uint8Array> | undefined> {
    const { offsetBytes, lengthBytes = ref.size, signal } = range
    const isWhole = offsetBytes === 0 && lengthBytes === ref.size
    const isPacked = isWhole && ref.size > SMALL_BLOB_BYTES_MAX && ref.size <= CHUNKED_BYTES_MIN
    const bytes =
      isPacked && (await this.#sendsBatches(signal))
        ? this.#packed(ref, signal)
        : this.#slices(ref, range)
    // An empty range yields one empty piece, so no piece at all means the blob is missing.
    return unlessEmpty(bytes)
  }

  /** Whether the peer answers `batch`. A peer that stays silent stalls the request. */
  async #sendsBatches(signal: AbortSignal): Promise<boolean> {
    return await this.#wait(raceWithAbort(this.#supports(FEATURE_BATCH), signal), signal)
  }

  /** Yields a blob from a batch of one, which the peer compresses once for all readers; nothing if it lacks the blob. */
  async *#packed(ref: BlobRef, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const pieces = await unlessEmpty(this.#batch([ref], signal))
    if (pieces !== undefined)
      yield* withExactLength(pieces, { skipBytes: BATCH_HEAD_BYTES, lengthBytes: ref.size })
  }

  /** Yields the range's bytes in order; yields nothing if the peer lacks the blob. */
  async *#slices(ref: BlobRef, range: FetchRange): AsyncGenerator<Uint8Array> {
    const slices = sliced(ref, range)
    const options = { ...range, sizeBytes: ref.size }
    let isFirst = true
    for await (const { event } of this.#inOrder(slices, (slice) => [slice], options)) {
      if (event.kind === 'no') {
        if (isFirst && event.why !== 'failed') return
        throw new SourceError('failed', `stopped with "${event.why}" in the middle`)
      }
      isFirst = false
      yield event.bytes
    }
  }

  async *fetchMany(
    refs: readonly BlobRef[],
    { signal, bases }: BatchFetchOptions,
  ): AsyncGenerator<Uint8Array> {
    if (bases === undefined || refs.length === 0) return yield* this.#wholeBlobs(refs, signal)
    const left = new AbortController()
    const roots = refs.slice(0, GET_ITEMS_MAX).map(({ digest }) => digest)
    // Request the listings in parallel with the blobs.
    const below = this.#askListings(
      { roots, bases: [...bases] },
      AbortSignal.any([signal, left.signal]),
    )
    below.catch(() => undefined) // the caller may stop before `below` is awaited
    try {
      yield* this.#wholeBlobs(refs, signal)
      yield* await below
    } finally {
      left.abort()
    }
  }

  async #askListings(
    query: { readonly roots: Digest[]; readonly bases: Digest[] },
    signal: AbortSignal,
  ): Promise<readonly Uint8Array[]> {
    if (!(await raceWithAbort(this.#supports(FEATURE_LISTINGS), signal))) return []
    using cleanup = new DisposableStack()
    const question = (id: number): CasMessage => {
      this.#listingPieces.set(id, [])
      cleanup.defer(() => {
        if (this.#listingPieces.delete(id)) this.#sender.send({ type: 'cancel', id })
      })
      return { type: 'listings', id, ...query }
    }
    return await this.#ask(this.#listings, question, signal, (answer) => this.#wait(answer, signal))
  }

  async *#wholeBlobs(refs: readonly BlobRef[], signal: AbortSignal): AsyncGenerator<Uint8Array> {
    if (!(await this.#sendsBatches(signal))) return yield* this.#wholeRanges(refs, signal)
    for (const batch of splitIntoBatches(refs)) yield* this.#batch(batch, signal)
  }

  /** Yields one batch, decompressed. */
  async *#batch(refs: readonly BlobRef[], signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const frames = await unlessEmpty(this.#batchFrames(refs, signal))
    if (frames !== undefined) yield* unzstd(frames, { windowBytesMax: 2 * CHUNKED_BYTES_MIN })
  }

  async *#batchFrames(refs: readonly BlobRef[], signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const byteCount = refs.reduce((sum, { size }) => sum + size, 0)
    await this.#acquire(byteCount, signal)
    const id = this.#newId()
    const batch = new PendingBatch(refs)
    // The loser of a hedged request is aborted and never read again, so the signal must free its capacity.
    const close = (): void => {
      if (!this.#batches.delete(id)) return
      this.#semaphore.release(1)
      this.#window.release(byteCount)
      if (!batch.isComplete) this.#sender.send({ type: 'cancel', id })
      batch.fail(signal.reason)
    }
    this.#batches.set(id, batch)
    signal.addEventListener('abort', close, { once: true })
    using waiter = this.#waiters.add(signal)
    try {
      signal.throwIfAborted()
      if (this.#ended !== undefined) throw this.#ended
      this.#sender.send({ type: 'batch', id, refs: [...refs] })
      for (let piece; (piece = await waiter.wait(batch.next())) !== undefined;) {
        if (piece.byteLength === 0) continue
        yield piece
        waiter.note('data')
      }
    } finally {
      signal.removeEventListener('abort', close)
      close()
    }
  }

  /** Fetches small blobs from a peer without FEATURE_BATCH. */
  async *#wholeRanges(refs: readonly BlobRef[], signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const begun: Uint8Array[] = []
    // Send each batch as one request. If split, its tail would queue behind all other batches and finish late.
    for await (const { batch, event } of this.#inOrder(splitIntoBatches(refs), wholes, {
      signal,
    })) {
      if (event.kind === 'no') continue
      begun.push(event.bytes)
      if (!event.isLast) continue
      const ref = batch[event.item]
      if (ref !== undefined) yield Buffer.concat([encodeBlobHeader(ref), ...begun.splice(0)])
    }
  }

  /** Requests each list of ranges, with pipelining, and yields the events in order. */
  async *#inOrder<T>(
    lists: Iterable<T>,
    rangesOf: (list: T) => readonly RequestedRange[],
    options: Pick<FetchRange, 'signal' | 'onActivity'> & { readonly sizeBytes?: number },
  ): AsyncGenerator<{ batch: T; event: GetResponseEvent }> {
    const { signal, sizeBytes, onActivity } = options
    using waiter = this.#waiters.add(signal, sizeBytes, onActivity)
    const rest = Iterator.from(lists)
    const open: { get: PendingGet; batch: T }[] = []
    let next = rest.next()
    try {
      for (;;) {
        while (next.done !== true && open.length < AHEAD_MAX) {
          const get = await this.#start(rangesOf(next.value), { signal, waiter }, open.length === 0)
          if (get === undefined) break // The flow-control window is full until an earlier response is read.
          open.push({ get, batch: next.value })
          next = rest.next()
        }
        const first = open[0]
        if (first === undefined) return
        waiter.note('data') // The wait for flow control is not held against the peer.
        for (
          let event = await first.get.next();
          event !== undefined;
          event = await first.get.next()
        ) {
          yield { batch: first.batch, event }
          waiter.note(event.kind === 'no' || isData(event) ? 'data' : 'keep-alive')
        }
        first.get.close()
        open.shift()
      }
    } finally {
      for (const { get } of open) get.close()
    }
  }

  /** Sends a GET once flow control allows. Unless `mayWait`, returns undefined instead of waiting. */
  async #start(
    ranges: readonly RequestedRange[],
    { signal, waiter }: { readonly signal: AbortSignal; readonly waiter: LinkWaiter },
    mayWait: boolean,
  ): Promise<PendingGet | undefined> {
    const byteCount = ranges.reduce((sum, { length }) => sum + length, 0)
    signal.throwIfAborted()
    if (mayWait) await this.#acquire(byteCount, signal)
    else {
      if (!this.#semaphore.tryAcquire(1)) return undefined
      if (!this.#window.tryAcquire(byteCount)) {
        this.#semaphore.release(1)
        return undefined
      }
    }
    const id = this.#newId()
    const get = new PendingGet(ranges, {
      signal,
      wait: (promise) => waiter.wait(promise),
      taken: (count) => this.#window.release(count),
      closed: (isComplete) => {
        this.#semaphore.release(1)
        this.#gets.delete(id)
        if (!isComplete && this.#ended === undefined) this.#sender.send({ type: 'cancel', id })
      },
    })
    if (this.#ended !== undefined) get.fail(this.#ended)
    else {
      this.#gets.set(id, get)
      this.#sender.send({ type: 'get', id, items: [...ranges] })
    }
    return get
  }

  /** Waits until flow control allows a request for this many bytes. */
  async #acquire(byteCount: number, signal: AbortSignal): Promise<void> {
    await this.#semaphore.acquire(1, signal)
    try {
      await this.#window.acquire(byteCount, signal)
    } catch (error) {
      this.#semaphore.release(1)
      throw error
    }
  }

  async has(
    digests: readonly Digest[],
    { signal }: { readonly signal: AbortSignal },
  ): Promise<boolean[]> {
    const present: boolean[] = []
    for (let at = 0; at < digests.length; at += HAVE_ITEMS_MAX) {
      const asked = digests.slice(at, at + HAVE_ITEMS_MAX)
      const { bits } = await this.#askHave(asked, signal)
      for (const index of asked.keys())
        present.push((((bits[index >> 3] ?? 0) >> (index & 7)) & 1) === 1)
    }
    return present
  }

  async sizeOf(digest: Digest, { signal, isWholeTree }: SizeOptions): Promise<number | undefined> {
    return (await this.#askHave([digest], signal, isWholeTree)).size
  }

  async #askHave(digests: Digest[], signal: AbortSignal, isWholeTree = false): Promise<HaveReply> {
    return this.#ask(
      this.#haves,
      (id) => ({ type: 'have', id, digests, ...(isWholeTree && { isWholeTree }) }),
      signal,
      (answer) => this.#wait(answer, signal),
    )
  }

  async chunkList(
    digest: Digest,
    { signal }: { readonly signal: AbortSignal },
  ): Promise<ChunkList | undefined> {
    if (!(await raceWithAbort(this.#supports(FEATURE_CHUNKS), signal))) return undefined
    const received: Uint8Array[] = []
    let offset = 0
    for (let sizeBytes = 1; offset < sizeBytes;) {
      const from = offset
      const reply = await this.#ask(
        this.#lists,
        (id) => ({ type: 'chunks', id, digest, offset: from }),
        signal,
        // The peer may have to compute the chunk list first.
        (answer) =>
          awaitWithTimeout(
            this.#clock,
            answer,
            CHUNK_LIST_TIMEOUT_MS,
            () => new SourceError('stalled', `sent nothing for ${CHUNK_LIST_TIMEOUT_MS / 1000} s`),
          ),
      )
      if (reply.size === 0) return undefined
      sizeBytes = reply.size
      offset += reply.bytes.byteLength
      if (reply.bytes.byteLength === 0 || offset > sizeBytes)
        throw new SourceError('wrong', `sent a chunk list of ${offset} of ${sizeBytes} bytes`)
      received.push(reply.bytes)
    }
    return parseReceivedChunkList(digest, new Uint8Array(Buffer.concat(received)))
  }

  async #ask<T>(
    replies: PendingReplies<T>,
    question: (id: number) => CasMessage,
    signal: AbortSignal,
    wait: (answer: Promise<T>) => Promise<T>,
  ): Promise<T> {
    await this.#semaphore.acquire(1, signal)
    const id = this.#newId()
    try {
      if (this.#ended !== undefined) throw this.#ended
      const answer = replies.expect(id, signal)
      this.#sender.send(question(id))
      return await wait(answer)
    } finally {
      replies.forget(id)
      this.#semaphore.release(1)
    }
  }

  async #wait<T>(answer: Promise<T>, signal: AbortSignal): Promise<T> {
    using waiter = this.#waiters.add(signal)
    return await waiter.wait(answer)
  }

  #newId(): number {
    this.#lastId = (this.#lastId + 1) % 0x1_0000_0000
    return this.#lastId
  }

  onData(pieces: readonly DataPiece[]): void {
    this.#waiters.noteFrame(pieces.some(isData) ? 'data' : 'keep-alive')
    for (const piece of pieces) this.#gets.get(piece.id)?.onPiece(piece)
  }

  onNo(message: Extract<CasMessage, { type: 'no' }>): void {
    for (const item of message.items) this.#gets.get(message.id)?.onNo(item, message.why)
  }

  onBatchReply(message: Extract<CasMessage, { type: 'batchReply' }>): void {
    this.#waiters.noteFrame('data')
    this.#batches.get(message.id)?.onReply(message)
  }

  onHaveReply(message: HaveReply): void {
    this.#haves.settle(message.id, message)
  }

  onChunksReply(message: ChunksReply): void {
    this.#lists.settle(message.id, message)
  }

  /** Handles part of a response with directory listings. Throws if the peer breaks the protocol. */
  onListingsReply({
    id,
    bytes,
    isPacked,
    isLast,
  }: Extract<CasMessage, { type: 'listingsReply' }>): void {
    const pieces = this.#listingPieces.get(id)
    if (pieces === undefined) return
    if (pieces.length * DATA_BYTES_MAX > LISTINGS_BYTES_MAX)
      throw new Error(`listings came in more than ${pieces.length} pieces`)
    this.#waiters.noteFrame('data')
    pieces.push(isPacked ? decompressPiece(bytes, DATA_BYTES_MAX) : new Uint8Array(bytes))
    if (!isLast) return
    this.#listingPieces.delete(id)
    this.#listings.settle(id, pieces)
  }

  /** Fails all open and future requests with `reason`, after the channel has closed. */
  end(reason: SourceError): void {
    this.#ended ??= reason
    for (const get of this.#gets.values()) get.fail(reason)
    for (const batch of this.#batches.values()) if (!batch.isComplete) batch.fail(reason)
    this.#haves.fail(reason)
    this.#lists.fail(reason)
    this.#listings.fail(reason)
  }
}

/** Waits for the first piece of a stream. Returns undefined if there is none. */
async function unlessEmpty(
  pieces: AsyncGenerator<Uint8Array>,
): Promise<AsyncIterable<Uint8Array> | undefined> {
  const first = await pieces.next()
  if (first.done === true) return undefined
  return (async function* () {
    try {
      yield first.value
      yield* pieces
    } finally {
      await pieces.return(undefined)
    }
  })()
}

/** A piece that completes its range is data, however short it is. */
const isData = ({ bytes, isLast }: Pick<DataPiece, 'bytes' | 'isLast'>): boolean =>
  isLast || activityOf(bytes.byteLength) === 'data'

/** Splits a range into slices. An empty range yields one slice, so that the blob's presence is still checked. */
function* sliced(
  { digest, size }: BlobRef,
  { offsetBytes, lengthBytes = size - offsetBytes }: FetchRange,
): Generator<RequestedRange> {
  const endBytes = offsetBytes + lengthBytes
  for (let offset = offsetBytes; offset < endBytes || offset === offsetBytes; offset += SLICE_BYTES)
    yield { digest, size, offset, length: Math.min(SLICE_BYTES, endBytes - offset) }
}

function wholes(batch: readonly BlobRef[]): RequestedRange[] {
  return batch.map(({ digest, size }) => ({ digest, size, offset: 0, length: size }))
}
