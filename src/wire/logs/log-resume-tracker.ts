/**
 * Tracks a log reader's position, so that it can resume after a disconnect without duplicates. Used by both the entry
 * node and the client. Pure.
 */
import { encodeLogPosition, encodeLogRecord, LogDecoder, wholeRecordBytes } from './log-record.ts'
import { isUnfiltered, type LogView } from './log-view.ts'

/** The part of the log that is still to be read. */
interface Remaining {
  readonly offsetBytes: number
  readonly view: LogView
}

export class LogResumeTracker {
  readonly #isWhole: boolean
  #offsetBytes: number
  #view: LogView
  /** An incomplete record of an unfiltered log, held back until the rest arrives. */
  #held: Uint8Array = new Uint8Array()
  #decoder = new LogDecoder()
  /** Number of records to skip because an earlier connection delivered them. */
  #skip = 0

  constructor({ offsetBytes, view }: Remaining) {
    this.#isWhole = isUnfiltered(view)
    this.#offsetBytes = offsetBytes
    this.#view = view
  }

  /** Offset in the unfiltered log at which to resume. */
  get offsetBytes(): number {
    return this.#offsetBytes
  }
  /** Whether the bytes so far end within a record. */
  get isWithinRecord(): boolean {
    return this.#held.byteLength > 0 || this.#decoder.pendingBytes > 0
  }

  /** Starts a new connection, and returns the part of the log to request. */
  next(): Remaining {
    this.#skip = Math.max(this.#skip, this.#decoder.since)
    this.#decoder = new LogDecoder()
    this.#held = new Uint8Array()
    return { offsetBytes: this.#offsetBytes, view: this.#view }
  }

  /** Consumes bytes and returns the new complete records, if any. */
  take(bytes: Uint8Array): Uint8Array | undefined {
    const fresh = this.#isWhole ? this.#takeWhole(bytes) : this.#takeView(bytes)
    return fresh.byteLength === 0 ? undefined : fresh
  }

  #takeWhole(bytes: Uint8Array): Uint8Array {
    const all = this.#held.byteLength === 0 ? bytes : Buffer.concat([this.#held, bytes])
    // If reading began in the middle of a record, pass the bytes through without splitting them into records.
    const whole = wholeRecordBytes(all) ?? all.byteLength
    this.#held = all.subarray(whole)
    this.#offsetBytes += whole
    return all.subarray(0, whole)
  }

  #takeView(bytes: Uint8Array): Uint8Array {
    const before = this.#decoder.position
    const beforeSince = this.#decoder.since
    const records = this.#decoder.push(bytes)
    const pieces = records.slice(Math.max(0, this.#skip - beforeSince)).map(encodeLogRecord)
    const { position } = this.#decoder
    if (position !== undefined && position !== before) {
      this.#offsetBytes = position
      // `tail` applies only to the first connection.
      const { tail: _tail, ...rest } = this.#view
      this.#view = rest
      this.#skip = 0
      if (this.#decoder.since === 0) pieces.push(encodeLogPosition(position))
    }
    return Buffer.concat(pieces)
  }
}
