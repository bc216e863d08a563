/** Client-side state of one request for a batch, whose answer is a stream of zstd frames. */
import { BoundedQueue } from '../../base/bounded-queue.ts'
import { BATCH_HEAD_BYTES } from '../../wire/blobs/blob-batch.ts'
import { DATA_BYTES_MAX, GET_ITEMS_MAX, type CasMessage } from '../../wire/blobs/cas-messages.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { SourceError } from '../blob-source.ts'

/** A peer sends at most one short piece for each blob. */
const PIECES_MAX = 2 * GET_ITEMS_MAX

export class PendingBatch {
  /** Whether the peer has sent the last piece. */
  isComplete = false
  readonly #pieces = new BoundedQueue<Uint8Array>({ lengthMax: PIECES_MAX })
  #allowedBytes: number
  #failure: { readonly error: unknown } | undefined

  constructor(refs: readonly BlobRef[]) {
    // Data that does not shrink grows by the heads of frames and blocks.
    this.#allowedBytes = refs.reduce(
      (sum, { size }) => sum + size + 2 * BATCH_HEAD_BYTES,
      DATA_BYTES_MAX,
    )
  }

  onReply({ bytes, isLast }: Extract<CasMessage, { type: 'batchReply' }>): void {
    if (this.isComplete) return
    this.isComplete = isLast
    this.#allowedBytes -= bytes.byteLength
    if (this.#allowedBytes < 0 || !this.#pieces.push(bytes))
      this.fail(new SourceError('failed', 'sent more than was asked for'))
    else if (isLast) this.#pieces.close()
  }

  /** Returns the next piece, or undefined at the end. The pieces before a failure are still returned. */
  async next(): Promise<Uint8Array | undefined> {
    const piece = await this.#pieces.shift()
    if (piece === undefined && this.#failure !== undefined) throw this.#failure.error
    return piece
  }

  fail(error: unknown): void {
    this.#failure ??= { error }
    this.#pieces.close()
  }
}
