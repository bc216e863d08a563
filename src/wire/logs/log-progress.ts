/**
 * How far the reader of a log has come, so that it goes on there when a connection was lost, and gets no record twice.
 * Used by the node that a user asks, and by the user's client. Pure.
 */
import { encodeLogPosition, encodeLogRecord, LogDecoder, wholeRecordBytes } from './log-record.ts'
import { showsAll, type LogView } from './log-view.ts'

/** The part of the log that is still to be read. */
interface Remaining {
  readonly offsetBytes: number
  readonly view: LogView
}

export class LogProgress {
  readonly #isWhole: boolean
  #offsetBytes: number
  #view: LogView
  /** Of a whole log: the beginning of a record, which is not given before its end has come. */
  #held: Uint8Array = new Uint8Array()
  #decoder = new LogDecoder()
  /** Records that an earlier connection has given, and that this one repeats. */
  #skip = 0

  constructor({ offsetBytes, view }: Remaining) {
    this.#isWhole = showsAll(view)
    this.#offsetBytes = offsetBytes
    this.#view = view
  }

  /** Where a reader of the whole log goes on. */
  get offsetBytes(): number {
    return this.#offsetBytes
  }
  /** Whether the bytes so far end within a record. */
  get isWithinRecord(): boolean {
    return this.#held.byteLength > 0 || this.#decoder.pendingBytes > 0
  }

  /** To be called for each new connection; returns what to ask for. */
  next(): Remaining {
    this.#skip = Math.max(this.#skip, this.#decoder.since)
    this.#decoder = new LogDecoder()
    this.#held = new Uint8Array()
    return { offsetBytes: this.#offsetBytes, view: this.#view }
  }

  /** The whole records in `bytes`, and those that it completes, which are new; undefined for none. */
  take(bytes: Uint8Array): Uint8Array | undefined {
    const fresh = this.#isWhole ? this.#takeWhole(bytes) : this.#takeView(bytes)
    return fresh.byteLength === 0 ? undefined : fresh
  }

  #takeWhole(bytes: Uint8Array): Uint8Array {
    const all = this.#held.byteLength === 0 ? bytes : Buffer.concat([this.#held, bytes])
    // A reader that began within a record gets the bytes from there on as they are.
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
      // The last lines were chosen at the first connection.
      const { tail: _tail, ...rest } = this.#view
      this.#view = rest
      this.#skip = 0
      if (this.#decoder.since === 0) pieces.push(encodeLogPosition(position))
    }
    return Buffer.concat(pieces)
  }
}
