/**
 * The delay of background messages, which grows while the work lasts (ADR 48). A short build is reported promptly, and
 * a long one does not pay for a round of messages with each job.
 */

/** The delay is at most this fraction of the time for which the work has lasted. */
const SHARE = 1 / 4
/** The work has ended if there is nothing to send for this long after a batch. */
const QUIET_MS = 3_000

export class BatchDelay {
  readonly #minMs: number
  readonly #maxMs: number
  #busySinceMs = 0
  #busyUntilMs = Number.NEGATIVE_INFINITY

  constructor({ minMs, maxMs }: { readonly minMs: number; readonly maxMs: number }) {
    this.#minMs = minMs
    this.#maxMs = maxMs
  }

  /** Starts a batch, and returns for how many milliseconds it should collect items. */
  next(nowMs: number): number {
    if (nowMs > this.#busyUntilMs) this.#busySinceMs = nowMs
    const grownMs = Math.floor((nowMs - this.#busySinceMs) * SHARE)
    const delayMs = Math.min(this.#maxMs, Math.max(this.#minMs, grownMs))
    this.#busyUntilMs = nowMs + delayMs + QUIET_MS
    return delayMs
  }
}
