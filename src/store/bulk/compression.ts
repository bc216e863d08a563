/** Compresses the pieces of large blobs for receivers whose link is slower than the compressor. */
import { constants, zstdCompressSync } from 'node:zlib'
import { exactMs } from '../../base/clock.ts'

/**
 * The compressor's output must be this many times faster than the link. A receiver that waits for the compressor measures
 * the compressor's own rate, so it never qualifies, and compression stops.
 */
const HEADROOM = 2
/** A piece that shrinks by less is sent as it is, and so are the next ones. */
const SHARE_MAX = 0.9
const COUNTED_SHARE_MIN = 1 / 3
const PIECES_SKIPPED_MAX = 32
/** The compressor's rate is that of its last few pieces, so one slow piece does not turn it off for long. */
const WINDOW_MS = 20
const FASTEST = { [constants.ZSTD_c_compressionLevel]: 1 }

/** A rate over the recent time in which there was work. */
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

  /** 0 before the first measurement. */
  get bytesPerS(): number {
    return this.#ms === 0 ? 0 : (1000 * this.#bytes) / this.#ms
  }
}

export class Compressor {
  readonly #nowMs: () => number
  readonly #output = new RateMeter(WINDOW_MS)
  #skipCount = 0
  #nextSkipCount = 1

  constructor(nowMs = exactMs) {
    this.#nowMs = nowMs
  }

  /** Undefined where the piece is to be sent as it is. */
  compress(piece: Uint8Array, linkBytesPerS: number): Uint8Array | undefined {
    const { bytesPerS } = this.#output
    const isLinkFast = bytesPerS > 0 && bytesPerS < HEADROOM * linkBytesPerS
    // A piece is tried now and then in any case, since the data and the load change.
    if ((this.#skipCount -= 1) >= (isLinkFast ? -PIECES_SKIPPED_MAX : 0)) return undefined
    const startMs = this.#nowMs()
    const result = zstdCompressSync(piece, {
      params: FASTEST,
      chunkSize: Math.max(piece.byteLength >> 1, 1024),
    })
    const shrinks = result.byteLength < piece.byteLength * SHARE_MAX
    this.#skipCount = shrinks ? 0 : this.#nextSkipCount
    this.#nextSkipCount = shrinks ? 1 : Math.min(2 * this.#nextSkipCount, PIECES_SKIPPED_MAX)
    if (!shrinks) return undefined
    // Data that shrinks to nearly nothing gives little output, and is worth compressing all the same.
    this.#output.add(
      Math.max(result.byteLength, piece.byteLength * COUNTED_SHARE_MIN),
      this.#nowMs() - startMs,
    )
    return result
  }
}
