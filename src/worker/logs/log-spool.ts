/** The spool file of one build's log: records in the order in which they are appended, up to a limit. */
import { open, type FileHandle } from 'node:fs/promises'
import {
  encodeLogRecord,
  LOG_RECORD_BYTES_MAX,
  LOG_RECORD_HEAD_BYTES,
  type LogRecord,
} from '../../wire/logs/log-record.ts'

export type LogPiece = Pick<LogRecord, 'stream' | 'bytes'>

export class LogSpool {
  readonly #file: FileHandle
  readonly #elapsedMs: () => number
  readonly #onGrowth: (sizeBytes: number) => void
  #accepted = 0
  #written = 0
  #tail: Promise<void> = Promise.resolve()

  private constructor(
    file: FileHandle,
    elapsedMs: () => number,
    onGrowth: (sizeBytes: number) => void,
  ) {
    this.#file = file
    this.#elapsedMs = elapsedMs
    this.#onGrowth = onGrowth
  }

  /** Creates the file, which must not exist. */
  static async open(
    path: string,
    options: { elapsedMs: () => number; onGrowth: (sizeBytes: number) => void },
  ): Promise<LogSpool> {
    return new LogSpool(await open(path, 'wx', 0o600), options.elapsedMs, options.onGrowth)
  }

  get sizeBytes(): number {
    return this.#written
  }

  /**
   * Appends output until the file reaches `sizeBytesMax`; returns false if some did not fit. Resolves after the write,
   * which provides backpressure. A write error fails this call and all later ones.
   */
  async append(
    pieces: readonly LogPiece[],
    sizeBytesMax = Number.POSITIVE_INFINITY,
  ): Promise<boolean> {
    const atMs = this.#elapsedMs()
    const records: Uint8Array[] = []
    let isWhole = true
    for (const { stream, bytes } of pieces)
      for (let at = 0; at < bytes.byteLength && isWhole;) {
        const room = sizeBytesMax - this.#accepted - LOG_RECORD_HEAD_BYTES
        const length = Math.min(bytes.byteLength - at, LOG_RECORD_BYTES_MAX, room)
        isWhole = length > 0
        if (!isWhole) break
        records.push(encodeLogRecord({ stream, atMs, bytes: bytes.subarray(at, at + length) }))
        this.#accepted += LOG_RECORD_HEAD_BYTES + length
        at += length
      }
    this.#tail = this.#tail.then(() => this.#write(Buffer.concat(records)))
    await this.#tail
    return isWhole
  }

  async close(): Promise<void> {
    await this.#file.close()
  }

  async #write(bytes: Uint8Array): Promise<void> {
    if (bytes.byteLength === 0) return
    await this.#file.writeFile(bytes) // writes at the current position, and retries short writes
    this.#written += bytes.byteLength
    this.#onGrowth(this.#written)
  }
}
