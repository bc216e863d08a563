/**
 * The server half of `/mesh/cas/1`. Requests are served round-robin, so a small blob never waits behind a large one.
 * Requests for the same large blob are served in order. Each request keeps at most one blob open.
 */
import type { Logger } from 'pino'
import { encodeBatchInPieces, type BatchBlob } from '../../wire/blobs/blob-batch.ts'
import {
  DATA_BYTES_MAX,
  encodeCasMessage,
  encodeData,
  encodeCompressedData,
  type CasMessage,
  type DataPiece,
} from '../../wire/blobs/cas-messages.ts'
import { CHUNKED_BYTES_MIN } from '../../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { streamBatch } from '../batch-sender.ts'
import { SMALL_BLOB_BYTES_MAX } from '../blob-source.ts'
import type { BlobStore } from '../blob-store.ts'
import { PieceCompressor } from '../../formats/transfer-compression.ts'
import type { ListingSender } from '../trees/listing-sender.ts'
import type { SwarmHandler } from './swarm-handler.ts'
import { activityOf } from '../fetch/progress.ts'

/** Maximum number of open requests per peer; a peer that exceeds it is disconnected. */
const REQUESTS_OPEN_MAX = 64
/** Small items are added to a frame until it reaches this size. */
const FRAME_FILL_BYTES = 128 * 1024

type GetMessage = Extract<CasMessage, { type: 'get' }>
type HaveMessage = Extract<CasMessage, { type: 'have' }>
type ListingsMessage = Extract<CasMessage, { type: 'listings' }>
type BatchMessage = Extract<CasMessage, { type: 'batch' }>
type Request = GetMessage | HaveMessage | ListingsMessage | BatchMessage
type Why = Extract<CasMessage, { type: 'no' }>['why']
interface OpenGet {
  readonly kind: 'get'
  readonly message: GetMessage
  nextItem: number
  /** Number of bytes of the current blob range sent so far. */
  sentBytes: number
  /** The open reader of the current blob range, if the range spans several frames. */
  reading: Reading | undefined
}
interface Reading {
  readonly pieces: AsyncIterator<Uint8Array>
  /** Bytes read but not yet sent. */
  rest: Uint8Array
}
interface OpenListings {
  readonly kind: 'listings'
  readonly message: ListingsMessage
  readonly pieces: AsyncIterator<Uint8Array, undefined>
}
interface OpenBatch {
  readonly kind: 'batch'
  readonly message: BatchMessage
  readonly pieces: AsyncIterator<Uint8Array, undefined>
}
type Open =
  | OpenGet
  | OpenListings
  | OpenBatch
  | { readonly kind: 'have'; readonly message: HaveMessage }

export class CasResponder {
  readonly #store: BlobStore
  readonly #mayRead: (digest: Digest) => boolean
  readonly #swarms: SwarmHandler | undefined
  readonly #listings: ListingSender | undefined
  readonly #peerId: string
  readonly #log: Logger
  readonly #unpacks: () => boolean
  readonly #compressor = new PieceCompressor()
  readonly #open = new Map<number, Open>()
  /** The round-robin queue. A lane holds all requests for one large blob, or a single other request. */
  readonly #lanes = new Map<string, Open[]>()

  constructor(
    deps: {
      readonly store: BlobStore
      readonly log: Logger
      readonly listings?: ListingSender | undefined
      readonly swarms?: SwarmHandler | undefined
    },
    options: {
      readonly peerId: string
      readonly mayRead?: ((digest: Digest) => boolean) | undefined
      /** Whether the peer is known to accept compressed data. */
      readonly unpacks?: () => boolean
    },
  ) {
    this.#store = deps.store
    this.#swarms = deps.swarms
    this.#listings = deps.listings
    this.#peerId = options.peerId
    this.#log = deps.log
    this.#mayRead = options.mayRead ?? (() => true)
    this.#unpacks = options.unpacks ?? (() => false)
  }

  get isIdle(): boolean {
    return this.#open.size === 0
  }

  /** Queues a request. Returns false if the peer exceeds the limit or reuses an id. */
  add(message: Request): boolean {
    if (this.#open.size >= REQUESTS_OPEN_MAX || this.#open.has(message.id)) return false
    const request = this.#begin(message)
    this.#open.set(message.id, request)
    if (message.type === 'get')
      for (const { digest, offset, length } of message.items)
        this.#swarms?.asked(this.#peerId, digest, offset, length)
    const lane = this.#lanes.get(laneOf(request))
    if (lane === undefined) this.#lanes.set(laneOf(request), [request])
    else lane.push(request)
    return true
  }

  #begin(message: Request): Open {
    if (message.type === 'have') return { kind: 'have', message }
    if (message.type === 'get')
      return { kind: 'get', message, nextItem: 0, sentBytes: 0, reading: undefined }
    if (message.type === 'batch') return { kind: 'batch', message, pieces: this.#batch(message) }
    return {
      kind: 'listings',
      message,
      pieces: encodeBatchInPieces(this.#below(message), DATA_BYTES_MAX),
    }
  }

  cancel(id: number): void {
    const request = this.#open.get(id)
    if (request === undefined) return
    this.#remove(request)
    if (request.kind === 'get') this.#stopReading(request)
  }

  #remove(request: Open): void {
    this.#open.delete(request.message.id)
    const key = laneOf(request)
    const rest = this.#lanes.get(key)?.filter((other) => other !== request) ?? []
    if (rest.length === 0) this.#lanes.delete(key)
    else this.#lanes.set(key, rest)
  }

  end(): void {
    for (const id of this.#open.keys()) this.cancel(id)
  }

  #stopReading(request: OpenGet): void {
    const { reading } = request
    request.reading = undefined
    reading?.pieces
      .return?.()
      .then(undefined, (error: unknown) =>
        this.#log.warn({ err: error }, 'blob could not be closed'),
      )
  }

  /** Returns the next frames to send; none if no request is open. */
  async nextFrames(): Promise<Uint8Array[]> {
    const [turn] = this.#lanes
    const request = turn?.[1][0]
    if (turn === undefined || request === undefined) return []
    // Move these requests to the back of the round-robin queue before any await.
    const [key, lane] = turn
    this.#lanes.delete(key)
    this.#lanes.set(key, lane)
    if (request.kind === 'have') {
      this.#remove(request)
      return [await this.#answerHave(request.message)]
    }
    if (request.kind === 'listings') return this.#nextListings(request)
    if (request.kind === 'batch') return this.#nextOfBatch(request)
    const frames = await this.#serve(request)
    const isCancelled = this.#open.get(request.message.id) !== request
    if (isCancelled) this.#stopReading(request)
    else if (request.nextItem === request.message.items.length) this.#remove(request)
    return isCancelled ? [] : frames
  }

  async *#batch({ refs }: BatchMessage): AsyncGenerator<Uint8Array, undefined> {
    const sizes = new Map(refs.map(({ digest, size }) => [digest, size]))
    const digests = [...sizes.keys()].filter(this.#mayRead)
    const fits = ({ digest, size }: BlobRef): boolean =>
      size <= CHUNKED_BYTES_MIN && size === sizes.get(digest)
    const options = { fits, isCompressed: true, isVerifiedByReceiver: true }
    try {
      for await (const frame of streamBatch(this.#store, digests, options))
        for (let at = 0; at < frame.byteLength; at += DATA_BYTES_MAX)
          yield frame.subarray(at, at + DATA_BYTES_MAX)
    } catch (error) {
      this.#log.warn({ err: error }, 'blobs could not be read for a peer')
    }
  }

  async #nextOfBatch(request: OpenBatch): Promise<Uint8Array[]> {
    const { id } = request.message
    const { value: piece } = await request.pieces.next()
    if (this.#open.get(id) !== request) return []
    const isLast = piece === undefined
    if (isLast) this.#remove(request)
    return [
      encodeCasMessage({ type: 'batchReply', id, bytes: new Uint8Array(piece ?? []), isLast }),
    ]
  }

  async *#below({ roots, bases }: ListingsMessage): AsyncGenerator<BatchBlob> {
    try {
      for await (const blob of this.#listings?.below(roots.filter(this.#mayRead), bases) ?? [])
        if (this.#mayRead(blob.ref.digest)) yield blob
    } catch (error) {
      this.#log.warn({ err: error }, 'listings could not be read for a peer')
    }
  }

  async #nextListings(request: OpenListings): Promise<Uint8Array[]> {
    const { id } = request.message
    const { value: piece = new Uint8Array() } = await request.pieces.next()
    if (this.#open.get(id) !== request) return []
    const isLast = piece.byteLength < DATA_BYTES_MAX
    if (isLast) this.#remove(request)
    const packed = this.#unpacks() ? this.#compressor.pack(piece) : undefined
    const bytes = new Uint8Array(packed ?? piece)
    return [
      encodeCasMessage({
        type: 'listingsReply',
        id,
        bytes,
        isPacked: packed !== undefined,
        isLast,
      }),
    ]
  }

  async #answerHave({ id, digests, isWholeTree }: HaveMessage): Promise<Uint8Array> {
    const bits = new Uint8Array(Math.ceil(digests.length / 8))
    for (const [at, digest] of digests.entries())
      if (this.#mayRead(digest) && (await this.#store.has(digest)))
        bits[at >> 3] = (bits[at >> 3] ?? 0) | (1 << (at & 7))
    const [only] = digests
    const size =
      digests.length === 1 && only && bits[0] ? await this.#store.sizeOf(only) : undefined
    const isAsked = isWholeTree === true && only !== undefined && size !== undefined
    if (isAsked && (await this.#listings?.hasWhole({ digest: only, size })) === false)
      return encodeCasMessage({ type: 'haveReply', id, bits: new Uint8Array(1) })
    return encodeCasMessage({
      type: 'haveReply',
      id,
      bits,
      ...(size === undefined ? {} : { size }),
    })
  }

  /** Returns at most one DATA frame for the request, and one refusal frame per reason. */
  async #serve(request: OpenGet): Promise<Uint8Array[]> {
    const { id, items } = request.message
    const pieces: DataPiece[] = []
    const refused = new Map<Why, number[]>()
    let frameBytes = 0
    for (
      let at = request.nextItem;
      at < items.length && frameBytes < FRAME_FILL_BYTES;
      at = request.nextItem
    ) {
      const item = items[at]
      if (item === undefined) break
      const offset = item.offset + request.sentBytes
      const want = Math.min(item.length - request.sentBytes, DATA_BYTES_MAX - frameBytes)
      const bytes = await this.#read(request, item, offset, want)
      if (typeof bytes === 'string') {
        refused.set(bytes, [...(refused.get(bytes) ?? []), at])
        this.#stopReading(request)
        request.nextItem++
        request.sentBytes = 0
        continue
      }
      this.#swarms?.sent(this.#peerId, item.digest, offset, bytes.byteLength)
      request.sentBytes += bytes.byteLength
      frameBytes += bytes.byteLength
      const isLast = request.sentBytes === item.length
      pieces.push({ id, item: at, offset, isLast, bytes })
      if (isLast) {
        this.#stopReading(request)
        request.nextItem++
        request.sentBytes = 0
      }
      // A keep-alive must not wait for the frame to fill.
      else if (activityOf(bytes.byteLength) === 'keep-alive') break
    }
    const frames = [...refused].map(([why, list]) =>
      encodeCasMessage({ type: 'no', id, items: list, why }),
    )
    return pieces.length === 0 ? frames : [...frames, this.#encode(pieces)]
  }

  #encode(pieces: readonly DataPiece[]): Uint8Array {
    const frame = encodeData(pieces)
    const packed = this.#unpacks() ? this.#compressor.pack(frame.subarray(1)) : undefined
    return packed === undefined ? frame : encodeCompressedData(packed)
  }

  /** Reads at least one more byte of an item, or returns the reason for refusing it. */
  async #read(
    request: OpenGet,
    { digest, size, length }: GetMessage['items'][number],
    offsetBytes: number,
    bytesMax: number,
  ): Promise<Uint8Array | Why> {
    if (!this.#mayRead(digest)) return 'denied'
    const isFirst = request.sentBytes === 0
    if (isFirst && this.#swarms?.mayGive(this.#peerId, digest, offsetBytes, length) === false)
      return 'later'
    try {
      if (request.reading === undefined) {
        const storedBytes = await this.#store.sizeOf(digest)
        if (storedBytes === undefined)
          return (await this.#swarms?.read(digest, offsetBytes, bytesMax)) ?? 'absent'
        if (storedBytes !== size) return 'absent'
        if (size <= SMALL_BLOB_BYTES_MAX && length === size && bytesMax === size)
          return (await this.#store.read(digest, size)) ?? 'absent'
        const lengthBytes = length - request.sentBytes
        if (lengthBytes === 0) return new Uint8Array()
        const reader = await this.#store.open(digest, { offsetBytes, lengthBytes })
        if (reader === undefined) return 'absent'
        request.reading = { pieces: reader[Symbol.asyncIterator](), rest: new Uint8Array() }
      }
      const { reading } = request
      if (reading.rest.byteLength === 0) {
        const next = await reading.pieces.next()
        if (next.done === true) return 'absent'
        reading.rest = next.value
      }
      const bytes = reading.rest.subarray(0, bytesMax)
      reading.rest = reading.rest.subarray(bytes.byteLength)
      return bytes
    } catch (error) {
      this.#log.warn({ err: error, digest }, 'blob could not be read for a peer')
      return 'failed'
    }
  }
}

function laneOf({ message }: Open): string {
  const [item, ...others] = message.type === 'get' ? message.items : []
  const isBig = item !== undefined && others.length === 0 && item.size > SMALL_BLOB_BYTES_MAX
  return isBig ? item.digest : String(message.id)
}
