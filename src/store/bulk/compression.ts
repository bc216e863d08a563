/** Compresses the pieces of large blobs for receivers whose link is slower than the compressor. */
import { preciseNowMs } from '../../base/clock.ts'
import { freeBuffer } from '../../base/scratch-buffer.ts'
import { compressToFit } from '../../formats/transfer-compression.ts'

/**
 * The compressor's output must be this many times faster than the link. A receiver that waits for the compressor measures
 * the compressor's own rate, so it never qualifies, and compression stops.
 */
const HEADROOM = 2
/** If a piece does not shrink below this ratio, it and the next few are sent uncompressed. */
const SHARE_MAX = 0.9
const COUNTED_SHARE_MIN = 1 / 3
const PIECES_SKIPPED_MAX = 32
/** Window for measuring the compressor's rate; short, so that one slow piece does not disable it for long. */
const WINDOW_MS = 20

/** Measures throughput as a moving average over busy time. */
export class RateMeter {
  readonly #windowMs: number
  #bytes = 0
  #ms = 0

  constructor(windowMs: number) {
    this.#windowMs = windowMs
  }

  add(byteCount: number, ms: number): void {
    const kept = Math.exp(-ms / this.#windowMs)
    this.#bytes = this.#bytes * kept + byteCount
    this.#ms = this.#ms * kept + ms
  }

  /** The average throughput; 0 before the first measurement. */
  get bytesPerS(): number {
    return this.#ms === 0 ? 0 : (1000 * this.#bytes) / this.#ms
  }
}

export class Compressor {
  readonly #nowMs: () => number
  readonly #output = new RateMeter(WINDOW_MS)
  #skipCount = 0
  #nextSkipCount = 1

  constructor(nowMs = preciseNowMs) {
    this.#nowMs = nowMs
  }

  /** Returns the compressed piece in a buffer of its own, or undefined if it should be sent uncompressed. */
  compress(piece: Uint8Array, linkBytesPerS: number): Uint8Array<ArrayBuffer> | undefined {
    const { bytesPerS } = this.#output
    const isLinkFast = bytesPerS > 0 && bytesPerS < HEADROOM * linkBytesPerS
    // Skip compression while it does not pay off, but retry occasionally, since the data and the load change.
    if ((this.#skipCount -= 1) >= (isLinkFast ? -PIECES_SKIPPED_MAX : 0)) return undefined
    const startMs = this.#nowMs()
    const result = compressToFit(piece)
    const shrinks = result.byteLength < piece.byteLength * SHARE_MAX
    this.#skipCount = shrinks ? 0 : this.#nextSkipCount
    this.#nextSkipCount = shrinks ? 1 : Math.min(2 * this.#nextSkipCount, PIECES_SKIPPED_MAX)
    if (!shrinks) {
      freeBuffer(result.buffer)
      return undefined
    }
    // Apply a floor: highly compressible data has a low output rate, but is still worth compressing.
    this.#output.add(
      Math.max(result.byteLength, piece.byteLength * COUNTED_SHARE_MIN),
      this.#nowMs() - startMs,
    )
    return result
  }
}
