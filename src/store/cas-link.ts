/**
 * The `/mesh/cas/1` protocol on one frame channel. Both ends may request, serve and offer blobs concurrently.
 *
 * A single loop sends all frames, control frames first, and respects backpressure: a peer that stops reading stalls its
 * own requests, but memory stays bounded.
 */
import type { Logger } from 'pino'
import type { Clock } from '../base/clock.ts'
import { messageOf } from '../base/errors.ts'
import { raceWithAbort } from '../base/or-aborted.ts'
import {
  CHUNKS_REPLY_BYTES_MAX,
  decodeCasFrame,
  decodeData,
  encodeCasMessage,
  FEATURE_BATCH,
  FEATURE_BULK,
  FEATURE_CHUNKS,
  FEATURE_LISTINGS,
  FEATURE_PROXY_FETCH,
  FEATURE_SWARM,
  FEATURE_TREE_OFFERS,
  FEATURE_ZSTD,
  OFFER_ITEMS_MAX,
  type CasMessage,
} from '../wire/blobs/cas-messages.ts'
import type { BlobRef, Digest } from '../wire/core/digest.ts'
import { CAS_FRAME_BYTES_MAX, type FrameChannel } from '../wire/codec/frame-channel.ts'
import type { PeerRecord } from '../wire/trust/peer-record.ts'
import { SourceError, type BlobSource } from './blob-source.ts'
import type { BlobStore } from './blob-store.ts'
import type { BulkConnection } from './bulk/bulk-connection.ts'
import type { BulkPeer, BulkPeers } from './bulk/bulk-peers.ts'
import { lazySource } from './cas/lazy-source.ts'
import { CasResponder } from './cas/responder.ts'
import { CasRequester } from './cas/requester.ts'
import type { SwarmHandler, SwarmPeerConnection, SwarmMessage } from './cas/swarm-handler.ts'
import { decompressPiece } from '../formats/transfer-compression.ts'
import { awaitWithTimeout } from './stall-limit.ts'
import type { ListingSender } from './trees/listing-sender.ts'
import { STALL_TIMEOUT_MS } from './fetch/progress.ts'

/** Maximum number of queued control frames; beyond it the peer is disconnected. */
const CONTROL_FRAMES_MAX = 1024
/** Maximum number of the peer's blob upload offers handled concurrently; more are refused. */
const OFFERS_MAX = 32
/** Liveness timeout while the peer fetches offered blobs. There is no total timeout, since that may take hours. */
const LIFE_MS = 15_000

/** Maximum number of concurrent chunk list requests; more get an empty response. */
const LISTS_MAX = 8
/** Requests for this many bytes in all are worth opening a bulk connection. Once there is one, all requests use it. */
const BULK_BYTES_MIN = 1024 * 1024

interface OfferOptions {
  /** Nodes that the peer should fetch from instead of this one. Requires FEATURE_PROXY_FETCH. */
  readonly from?: readonly PeerRecord[]
  /** The blobs are directories, to be pulled with their contents. Requires FEATURE_TREE_OFFERS. */
  readonly areTrees?: true
  readonly signal: AbortSignal
}

export interface CasLink extends SwarmPeerConnection {
  /** Whether the peer announced the feature; false if the link closed before the handshake. */
  supports(feature: string): Promise<boolean>
  /** Asks the peer to fetch blobs from this node, and resolves once it has them all. Throws SourceError. */
  offer(refs: readonly BlobRef[], options: OfferOptions): Promise<void>
  /** Queries the `from` nodes for a blob's size through the peer. Requires FEATURE_PROXY_FETCH. Throws SourceError. */
  forwardedSizeOf(
    digest: Digest,
    options: Required<Omit<OfferOptions, 'areTrees'>>,
  ): Promise<number | undefined>
  /** Closes the channel and fails all pending requests. Idempotent. */
  close(): void
  readonly closed: Promise<void>
}

export interface CasLinkOptions {
  /** Like `onOffer`, for directories with their contents. */
  readonly onTreeOffer?: CasLinkOptions['onOffer']
  /** The store to serve blobs from; if absent, this end is only a client. */
  readonly store?: BlobStore
  readonly mayRead?: (digest: Digest) => boolean
  /** Returns the encoded chunk list of a stored blob (wire/blobs/chunk-list.ts). */
  readonly encodedListOf?: ((digest: Digest) => Promise<Uint8Array | undefined>) | undefined
  readonly listings?: ListingSender | undefined
  /** The swarms that this end takes part in. */
  readonly swarms?: SwarmHandler | undefined
  readonly bulk?: Pick<BulkPeers, 'add'> | undefined
  /** Fetches blobs that the peer (`source`) offers. If absent, offers are refused. */
  readonly onOffer?: (
    refs: readonly BlobRef[],
    source: BlobSource,
    signal: AbortSignal,
  ) => Promise<void>
  /** Fetches blobs on the peer's behalf. Resolves once the peer can start reading; for a size query, to the size. */
  readonly onForward?: (
    refs: readonly BlobRef[],
    from: readonly PeerRecord[],
    signal: AbortSignal,
  ) => Promise<number | undefined>
}

/** Opens a link, which takes ownership of the channel. */
export function openCasLink(
  deps: { readonly channel: FrameChannel; readonly clock: Clock; readonly log: Logger },
  options: CasLinkOptions,
): CasLink {
  return new Link(deps, options)
}

class Link implements CasLink {
  readonly peerId: string
  readonly source: BlobSource
  readonly closed: Promise<void>
  readonly #requester: CasRequester
  readonly #bulk: BulkPeer | undefined
  /** The nested link on each bulk (TLS) connection, used for blobs that are not transferred in chunks. */
  readonly #overBulk = new WeakMap<BulkConnection, CasLink>()
  readonly #channel: FrameChannel
  readonly #clock: Clock
  readonly #log: Logger
  readonly #responder: CasResponder | undefined
  readonly #swarms: SwarmHandler | undefined
  readonly #mayRead: CasLinkOptions['mayRead']
  readonly #encodedListOf: CasLinkOptions['encodedListOf']
  readonly #onOffer: CasLinkOptions['onOffer']
  readonly #onTreeOffer: CasLinkOptions['onOffer']
  readonly #onForward: CasLinkOptions['onForward']
  readonly #features = Promise.withResolvers<readonly string[]>()
  readonly #control: Uint8Array[] = []
  readonly #offers = new Map<
    number,
    { resolve: (size: number | undefined) => void; reject: (error: Error) => void }
  >()
  readonly #ending = new AbortController()
  /** The bytes that were requested since a request last found a bulk connection. */
  #askedBytes = 0
  #offersTaken = 0
  #listsAnswered = 0
  #lastOffer = 0
  #lastFrameAtMs: number
  /** Whether the peer accepts compressed data. */
  #unpacks = false
  #wake: (() => void) | undefined
  #end: SourceError | undefined

  constructor(
    deps: { readonly channel: FrameChannel; readonly clock: Clock; readonly log: Logger },
    options: CasLinkOptions,
  ) {
    this.#channel = deps.channel
    this.#clock = deps.clock
    this.#log = deps.log
    this.#lastFrameAtMs = deps.clock.nowMs()
    this.#onOffer = options.onOffer
    this.#onTreeOffer = options.onTreeOffer
    this.#onForward = options.onForward
    this.#swarms = options.swarms
    this.#mayRead = options.mayRead
    this.#encodedListOf = options.encodedListOf
    this.peerId = deps.channel.remotePeer
    if (options.store !== undefined)
      this.#responder = new CasResponder(
        { store: options.store, log: deps.log, swarms: options.swarms, listings: options.listings },
        { peerId: this.peerId, mayRead: options.mayRead, unpacks: () => this.#unpacks },
      )
    this.#requester = new CasRequester(
      { clock: deps.clock, sender: { send: (message) => this.#send(message) } },
      { name: this.peerId, supports: (feature) => this.supports(feature) },
    )
    this.#bulk = options.bulk?.add({
      peerId: this.peerId,
      send: (message) => this.#send(message),
      onConnection: (channel) =>
        void this.#overBulk.set(
          channel,
          new Link({ ...deps, channel }, { ...options, bulk: undefined }),
        ),
    })
    this.source =
      this.#bulk === undefined
        ? this.#requester
        : lazySource(this.peerId, (signal, byteCount) =>
            raceWithAbort(this.#sourceFor(byteCount), signal),
          )
    const features = [
      ...(options.bulk === undefined ? [] : [FEATURE_BULK]),
      FEATURE_ZSTD,
      ...(options.store?.pack === undefined ? [] : [FEATURE_BATCH]),
      ...(options.swarms === undefined ? [] : [FEATURE_SWARM]),
      ...(options.onTreeOffer === undefined ? [] : [FEATURE_TREE_OFFERS]),
      ...(options.onForward === undefined ? [] : [FEATURE_PROXY_FETCH]),
      ...(options.encodedListOf === undefined ? [] : [FEATURE_CHUNKS]),
      ...(options.listings === undefined ? [] : [FEATURE_LISTINGS]),
    ]
    this.#send({ type: 'hello', v: 1, features })
    this.closed = Promise.all([this.#receiveAll(), this.#sendAll(), deps.channel.closed]).then(
      () => undefined,
    )
  }

  close(): void {
    this.#finish(new SourceError('failed', 'the connection was closed here'))
  }

  async supports(feature: string): Promise<boolean> {
    return (await this.#features.promise).includes(feature)
  }

  async bulk(): Promise<BulkConnection | undefined> {
    if (this.#bulk === undefined) return undefined
    const silence = (): Error =>
      new SourceError('stalled', `said nothing for ${STALL_TIMEOUT_MS / 1000} s`)
    const connect = async (): Promise<BulkConnection | undefined> =>
      (await this.supports(FEATURE_BULK)) ? this.#bulk?.connect() : undefined
    return (
      this.#bulk.current ??
      (await awaitWithTimeout(this.#clock, connect(), STALL_TIMEOUT_MS, silence).catch(
        () => undefined,
      ))
    )
  }

  async #sourceFor(byteCount: number): Promise<BlobSource> {
    this.#askedBytes += byteCount
    const isWorthBulk = byteCount > 0 && this.#askedBytes >= BULK_BYTES_MIN
    const connection = isWorthBulk ? await this.bulk() : this.#bulk?.current
    if (connection !== undefined) this.#askedBytes = 0
    return (connection && this.#overBulk.get(connection)?.source) ?? this.#requester
  }

  tell(message: SwarmMessage): void {
    this.#send(message)
  }

  async offer(refs: readonly BlobRef[], options: OfferOptions): Promise<void> {
    for (let at = 0; at < refs.length; at += OFFER_ITEMS_MAX)
      await this.#offer(refs.slice(at, at + OFFER_ITEMS_MAX), options)
  }

  forwardedSizeOf(digest: Digest, options: OfferOptions): Promise<number | undefined> {
    return this.#offer([{ digest, size: 0 }], options)
  }

  async #offer(
    refs: BlobRef[],
    { from, areTrees, signal }: OfferOptions,
  ): Promise<number | undefined> {
    signal.throwIfAborted()
    if (this.#end !== undefined) throw this.#end
    const id = ++this.#lastOffer
    const answer = new Promise<number | undefined>((resolve, reject) => {
      this.#offers.set(id, { resolve, reject })
    })
    const onAbort = (): void => this.#offers.get(id)?.reject(signal.reason)
    signal.addEventListener('abort', onAbort, { once: true })
    this.#send({
      type: 'offer',
      id,
      refs,
      ...(from && { from: [...from] }),
      ...(areTrees && { areTrees }),
    })
    const silence = new SourceError('stalled', `showed no life for ${LIFE_MS / 1000} s`)
    try {
      for (;;) {
        try {
          return await awaitWithTimeout(this.#clock, answer, STALL_TIMEOUT_MS, () => silence)
        } catch (error) {
          if (error !== silence || this.#clock.nowMs() - this.#lastFrameAtMs >= LIFE_MS) throw error
          this.#send({ type: 'ping', id })
        }
      }
    } finally {
      signal.removeEventListener('abort', onAbort)
      this.#offers.delete(id)
    }
  }

  #send(message: CasMessage): void {
    if (this.#end !== undefined) return
    if (this.#control.length >= CONTROL_FRAMES_MAX) {
      this.#finish(new SourceError('failed', 'the peer does not read'))
      return
    }
    this.#control.push(encodeCasMessage(message))
    this.#wakeSender()
  }

  #wakeSender(): void {
    this.#wake?.()
    this.#wake = undefined
  }

  async #sendAll(): Promise<void> {
    try {
      let sent: Promise<unknown> = Promise.resolve()
      while (this.#end === undefined) {
        const control = this.#control.shift()
        const frames = control === undefined ? await this.#responder?.nextFrames() : [control]
        // The next frames were read while the previous ones were being sent.
        await sent
        if (frames === undefined || frames.length === 0) await this.#idle()
        else {
          sent = Promise.all(frames.map((frame) => this.#channel.send(frame)))
          // Avoid an unhandled rejection; the next iteration awaits `sent`.
          sent.catch(() => undefined)
        }
      }
    } catch (error) {
      this.#finish(
        new SourceError('failed', `the connection ended: ${messageOf(error)}`, { cause: error }),
      )
    }
  }

  /** Waits until there may be something to send. The check is synchronous, so no wakeup is lost. */
  async #idle(): Promise<void> {
    if (this.#control.length > 0 || this.#end !== undefined || this.#responder?.isIdle === false)
      return
    await new Promise<void>((resolve) => {
      this.#wake = resolve
    })
  }

  async #receiveAll(): Promise<void> {
    try {
      let isFirst = true
      for (
        let frame = await this.#channel.receive();
        frame !== undefined;
        frame = await this.#channel.receive()
      ) {
        if (frame.byteLength > CAS_FRAME_BYTES_MAX)
          throw new Error(`a frame has ${frame.byteLength} bytes`)
        this.#lastFrameAtMs = this.#clock.nowMs()
        const message = decodeCasFrame(frame)
        if (isFirst && message?.type !== 'hello') throw new Error('the first frame is no hello')
        isFirst = false
        if (message !== undefined) this.#receive(message)
      }
      this.#finish(new SourceError('failed', 'the connection ended'))
    } catch (error) {
      this.#log.warn({ peer: this.#channel.remotePeer, err: error }, 'peer broke the protocol')
      this.#finish(
        new SourceError('wrong', `broke the protocol: ${messageOf(error)}`, { cause: error }),
      )
    }
  }

  #receive(message: NonNullable<ReturnType<typeof decodeCasFrame>>): void {
    switch (message.type) {
      case 'data':
        return this.#requester.onData(message.pieces)
      case 'packedData':
        return this.#requester.onData(
          decodeData(decompressPiece(message.packed, CAS_FRAME_BYTES_MAX)),
        )
      case 'no':
        return this.#requester.onNo(message)
      case 'haveReply':
        return this.#requester.onHaveReply(message)
      case 'listingsReply':
        return this.#requester.onListingsReply(message)
      case 'batchReply':
        return this.#requester.onBatchReply(message)
      case 'batch':
      case 'listings':
      case 'get':
      case 'have':
        if (this.#responder === undefined) return this.#refuse(message)
        if (!this.#responder.add(message)) throw new Error('too many requests are open')
        return this.#wakeSender()
      case 'cancel':
        return this.#responder?.cancel(message.id)
      case 'chunks':
        return this.#answerList(message)
      case 'chunksReply':
        return this.#requester.onChunksReply(message)
      case 'join':
      case 'bits':
      case 'neighbours':
      case 'leave':
        return this.#swarms?.receive(message, this)
      case 'bulk':
        return this.#bulk?.receive(message)
      case 'offer':
        return this.#takeOffer(message)
      case 'offerReply':
        return this.#endOffer(message)
      case 'ping':
        return this.#send({ type: 'pong', id: message.id })
      case 'hello':
        this.#unpacks = message.features.includes(FEATURE_ZSTD)
        return this.#features.resolve(message.features)
      case 'pong':
    }
  }

  /** Responds that nothing is available; used when this end has no store. */
  #refuse(message: Extract<CasMessage, { type: 'get' | 'have' | 'listings' | 'batch' }>): void {
    const { id } = message
    if (message.type === 'get')
      this.#send({ type: 'no', id, items: [...message.items.keys()], why: 'absent' })
    else if (message.type === 'batch')
      this.#send({ type: 'batchReply', id, bytes: new Uint8Array(), isLast: true })
    else if (message.type === 'listings')
      this.#send({
        type: 'listingsReply',
        id,
        bytes: new Uint8Array(),
        isPacked: false,
        isLast: true,
      })
    else
      this.#send({
        type: 'haveReply',
        id,
        bits: new Uint8Array(Math.ceil(message.digests.length / 8)),
      })
  }

  /** Responds outside the send loop, since the chunk list may have to be computed first. */
  #answerList({ id, digest, offset }: Extract<CasMessage, { type: 'chunks' }>): void {
    const reply = (list: Uint8Array = new Uint8Array()): void =>
      this.#send({
        type: 'chunksReply',
        id,
        size: list.byteLength,
        bytes: new Uint8Array(list.subarray(offset, offset + CHUNKS_REPLY_BYTES_MAX)),
      })
    const isAllowed = this.#mayRead?.(digest) !== false
    if (this.#encodedListOf === undefined || !isAllowed || this.#listsAnswered >= LISTS_MAX)
      return reply()
    this.#listsAnswered++
    this.#encodedListOf(digest)
      .then(reply, (error: unknown) => {
        this.#log.warn({ err: error, digest }, 'chunk list could not be read for a peer')
        reply()
      })
      .finally(() => this.#listsAnswered--)
  }

  #takeOffer({ id, refs, from, areTrees }: Extract<CasMessage, { type: 'offer' }>): void {
    const reply = (ok: boolean, text: string, size?: number): void =>
      this.#send({
        type: 'offerReply',
        id,
        ok,
        message: text.slice(0, 2000),
        ...(size === undefined ? {} : { size }),
      })
    const onOffer = areTrees === true ? this.#onTreeOffer : this.#onOffer
    if (onOffer === undefined) return reply(false, 'offers are not taken here')
    if (this.#offersTaken >= OFFERS_MAX)
      return reply(false, `${OFFERS_MAX} offers are being taken already`)
    this.#offersTaken++
    const { signal } = this.#ending
    const taking =
      (from && this.#onForward?.(refs, from, signal)) ??
      onOffer(refs, this.source, signal).then(() => undefined)
    taking
      .then(
        (size) => reply(true, '', size),
        (error: unknown) => reply(false, messageOf(error)),
      )
      .finally(() => this.#offersTaken--)
  }

  #endOffer({ id, ok, message, size }: Extract<CasMessage, { type: 'offerReply' }>): void {
    const offer = this.#offers.get(id)
    if (ok) offer?.resolve(size)
    else offer?.reject(new SourceError('failed', `did not take the offer: ${message}`))
  }

  #finish(reason: SourceError): void {
    if (this.#end !== undefined) return
    this.#end = reason
    this.#responder?.end()
    this.#bulk?.close()
    this.#requester.end(reason)
    for (const { reject } of this.#offers.values()) reject(reason)
    this.#ending.abort(reason)
    this.#features.resolve([])
    this.#swarms?.linkEnded(this)
    this.#channel.close()
    this.#wakeSender()
  }
}
