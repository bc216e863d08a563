/**
 * The definition of progress and of a stall, for every transport and blob size (ADR 4). Pure: time is passed in.
 *
 * Only data is progress: for the request itself, or for one that it is queued behind. A holder that is still hashing the
 * blob sends keep-alives, which excuse the lack of data for as long as hashing can take.
 */

/** A request has stalled after this long without data or a keep-alive. */
export const STALL_TIMEOUT_MS = 5_000
/** The slowest hashing that a download waits for: 10 MB/s. */
const HASHED_BYTES_PER_MS_MIN = 10_000
/** Time that a holder's check may wait for a thread. */
const QUEUED_MS = 15_000
/** In a byte stream a keep-alive is a single byte of the blob, but several may arrive together. */
const KEEP_ALIVE_BYTES_MAX = 16

export type SourceActivity = 'data' | 'keep-alive'

/** Classifies a piece of a byte stream. */
export const activityOf = (byteCount: number): SourceActivity =>
  byteCount > KEEP_ALIVE_BYTES_MAX ? 'data' : 'keep-alive'

export const hashingMsMax = (sizeBytes: number): number =>
  Math.ceil(sizeBytes / HASHED_BYTES_PER_MS_MIN)

export class DownloadProgress {
  readonly #keepAlivesMsMax: number
  #silentSinceMs: number
  /** When the keep-alives since the last data stop being an excuse. */
  #excusedUntilMs = Infinity
  #isOverdue = false

  /** `sizeBytes` is the size of the whole blob, which the holder may have to hash. */
  constructor(sizeBytes: number, nowMs: number) {
    this.#keepAlivesMsMax = QUEUED_MS + hashingMsMax(sizeBytes)
    this.#silentSinceMs = nowMs
  }

  note(activity: SourceActivity, nowMs: number): void {
    this.#silentSinceMs = nowMs
    this.#excusedUntilMs =
      activity === 'data' ? Infinity : Math.min(this.#excusedUntilMs, nowMs + this.#keepAlivesMsMax)
    this.#isOverdue = nowMs > this.#excusedUntilMs
  }

  /** Records that the reader waits again. The time that it spent elsewhere is not the source's silence. */
  resume(nowMs: number): void {
    this.#silentSinceMs = nowMs
  }

  /** When the request counts as stalled, unless more arrives. */
  get stallsAtMs(): number {
    return this.#isOverdue ? this.#excusedUntilMs : this.#silentSinceMs + STALL_TIMEOUT_MS
  }

  get stallMessage(): string {
    return this.#isOverdue
      ? `sent only keep-alives for ${Math.floor(this.#keepAlivesMsMax / 1000)} s`
      : `sent nothing for ${STALL_TIMEOUT_MS / 1000} s`
  }
}
