/** Decides when a download is slow enough to add another source. Pure: time is passed in. */

/** A source below this rate is raced against another. */
const SLOW_BYTES_PER_S = 64 * 1024
/** A source is also slow below this fraction of the best alternative's rate. */
const SLOW_SHARE = 1 / 8
/** Below this rate, an unmeasured source is tried if the rest would take longer than TRY_MS. */
const TRY_BYTES_PER_S = 1024 * 1024
const TRY_MS = 2_000
/** Measurement window for the rate. Only time spent waiting for the source counts. */
export const PACE_MS = 250
/** Minimum remaining transfer time that justifies a second source. */
const WORTHWHILE_MS = 250

/** Detects a slow or silent source, in windows of `windowMs`. */
export class SlowSourceDetector {
  readonly windowMs: number
  #waitedMs = 0
  #bytes = 0
  /** Time since the last bytes arrived; `#longestMs` is the longest such gap. */
  #silentMs = 0
  #longestMs = 0

  constructor(windowMs = PACE_MS) {
    this.windowMs = windowMs
  }

  /** Time until `isSlow` should be called again. */
  get restMs(): number {
    return Math.max(
      1,
      Math.min(this.windowMs - this.#waitedMs, this.#silenceMsMax - this.#silentMs),
    )
  }

  /** Silence threshold. It adapts to bursty sources after their first gap. */
  get #silenceMsMax(): number {
    return Math.max(this.windowMs, 2 * this.#longestMs)
  }

  isSlow(options: {
    readonly byteCount: number
    readonly waitedMs: number
    readonly remainingBytes: number
    readonly bestBytesPerS: number
    /** Whether an unmeasured alternative source exists. */
    readonly hasUnknown: boolean
  }): boolean {
    this.#bytes += options.byteCount
    this.#waitedMs += options.waitedMs
    this.#silentMs += options.waitedMs
    if (options.byteCount > 0) {
      this.#longestMs = Math.max(this.#longestMs, this.#silentMs)
      this.#silentMs = 0
    }
    if (this.#silentMs >= this.#silenceMsMax) return options.remainingBytes > 0
    if (this.#waitedMs < this.windowMs) return false
    const rate = (this.#bytes * 1000) / this.#waitedMs
    this.#waitedMs = 0
    this.#bytes = 0
    const isLongerThan = (ms: number): boolean => options.remainingBytes * 1000 > rate * ms
    if (rate < Math.max(SLOW_BYTES_PER_S, options.bestBytesPerS * SLOW_SHARE))
      return isLongerThan(WORTHWHILE_MS)
    return options.hasUnknown && rate < TRY_BYTES_PER_S && isLongerThan(TRY_MS)
  }
}
