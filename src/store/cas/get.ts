/** Client-side state of one GET request. */
import { BoundedQueue } from '../../base/bounded-queue.ts'
import { GET_ITEMS_MAX, type CasMessage, type DataPiece } from '../../wire/blobs/cas-messages.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { SourceError } from '../blob-source.ts'

/** Maximum number of buffered pieces per request. Well-behaved peers split an item into at most two. */
const PIECES_MAX = 2 * GET_ITEMS_MAX + 2

type Why = Extract<CasMessage, { type: 'no' }>['why']
export interface RequestedRange extends BlobRef {
  readonly offset: number
  readonly length: number
}
/** An event of a GET response. `item` is an index into the requested ranges. */
export type GetResponseEvent =
  | {
      readonly kind: 'bytes'
      readonly item: number
      readonly bytes: Uint8Array
      readonly isLast: boolean
    }
  | {
      readonly kind: 'no'
      readonly item: number
      readonly why: Why
    }

interface GetHooks {
  readonly signal: AbortSignal
  wait<T>(promise: Promise<T>): Promise<T>
  /** Called when bytes are consumed or discarded. */
  taken(byteCount: number): void
  closed(isComplete: boolean): void
}

/** Validates incoming pieces against the request, and buffers them until they are read. */
export class PendingGet {
  readonly #items: { readonly range: RequestedRange; receivedBytes: number; isDone: boolean }[]
  readonly #events = new BoundedQueue<GetResponseEvent>({ lengthMax: PIECES_MAX })
  readonly #hooks: GetHooks
  readonly #onAbort: () => void
  /** Number of items not yet fully read. */
  #unreadItems: number
  #untakenBytes: number
  #error: unknown
  #isClosed = false

  constructor(ranges: readonly RequestedRange[], hooks: GetHooks) {
    this.#items = ranges.map((range) => ({ range, receivedBytes: 0, isDone: false }))
    this.#unreadItems = ranges.length
    this.#untakenBytes = ranges.reduce((sum, { length }) => sum + length, 0)
    this.#hooks = hooks
    this.#onAbort = () => this.fail(hooks.signal.reason)
    hooks.signal.addEventListener('abort', this.#onAbort, { once: true })
  }

  onPiece({ item, offset, isLast, bytes }: DataPiece): void {
    const state = this.#items[item]
    const isExpected =
      state !== undefined &&
      !state.isDone &&
      offset === state.range.offset + state.receivedBytes &&
      state.receivedBytes + bytes.byteLength <= state.range.length &&
      isLast === (state.receivedBytes + bytes.byteLength === state.range.length) &&
      (isLast || bytes.byteLength > 0)
    if (!isExpected) {
      this.fail(
        new SourceError(
          'wrong',
          `sent ${bytes.byteLength} bytes at ${offset} that were not asked for`,
        ),
      )
      return
    }
    state.receivedBytes += bytes.byteLength
    state.isDone = isLast
    this.#push({ kind: 'bytes', item, bytes, isLast })
  }

  onNo(item: number, why: Why): void {
    const state = this.#items[item]
    if (state === undefined || state.isDone) {
      this.fail(new SourceError('wrong', `refused item ${item}, which is not open`))
      return
    }
    state.isDone = true
    this.#push({ kind: 'no', item, why })
  }

  #push(event: GetResponseEvent): void {
    if (!this.#events.push(event)) this.fail(new SourceError('wrong', 'sent too many small pieces'))
  }

  /** Returns the next event, or undefined once all items have ended. */
  async next(): Promise<GetResponseEvent | undefined> {
    if (this.#unreadItems === 0) return undefined
    let event: GetResponseEvent | undefined
    try {
      if (this.#error === undefined) event = await this.#hooks.wait(this.#events.shift())
    } catch (error) {
      this.fail(error)
    }
    if (event === undefined || this.#error !== undefined) throw this.#error
    const byteCount = event.kind === 'bytes' ? event.bytes.byteLength : 0
    this.#untakenBytes -= byteCount
    this.#hooks.taken(byteCount)
    if (event.kind === 'no' || event.isLast) this.#unreadItems--
    return event
  }

  fail(error: unknown): void {
    this.#error ??= error
    this.close()
  }

  /** Frees the request's flow-control capacity, and cancels it at the peer if incomplete. Idempotent. */
  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#hooks.signal.removeEventListener('abort', this.#onAbort)
    this.#events.close()
    this.#hooks.taken(this.#untakenBytes)
    this.#untakenBytes = 0
    this.#hooks.closed(this.#items.every(({ isDone }) => isDone))
  }
}
