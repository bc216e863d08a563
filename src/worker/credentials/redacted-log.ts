/**
 * The log of a build with secrets. The spawner passes on the output in its order, and only the redacted bytes reach the
 * disk. Writes are synchronous, so a build that prints faster than the disk waits, and nothing piles up in memory.
 */
import { closeSync, ftruncateSync, openSync, writeFileSync } from 'node:fs'
import type { Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import {
  encodeLogRecord,
  LOG_RECORD_BYTES_MAX,
  LOG_RECORD_HEAD_BYTES,
  type LogStream,
} from '../../wire/logs/log-record.ts'
import type { LogFileOptions } from '../spawner/spawner.ts'
import { SecretFilter } from './secret-filter.ts'
import type { SecretPatterns } from './secret-patterns.ts'

export class RedactedLog implements Disposable {
  sizeBytes = 0
  /** Applies after the redaction, since a secret that the limit has cut would not be recognized. */
  sizeBytesMax: number
  readonly #options: LogFileOptions
  readonly #elapsedMs: () => number
  readonly #filters: Readonly<Record<'stdout' | 'stderr', SecretFilter>>
  /** Undefined after a failed write, and after the disposal. */
  #file: number | undefined
  #isFull = false

  /** Creates the file, which must not exist. */
  constructor(
    deps: { readonly clock: Clock; readonly patterns: SecretPatterns },
    options: LogFileOptions,
  ) {
    this.#options = options
    this.sizeBytesMax = options.sizeBytesMax
    const openedAtMs = deps.clock.nowMs()
    this.#elapsedMs = () => deps.clock.nowMs() - openedAtMs
    this.#filters = {
      stdout: new SecretFilter(deps.patterns),
      stderr: new SecretFilter(deps.patterns),
    }
    this.#file = openSync(options.path, 'wx', 0o600)
  }

  add(stream: LogStream, bytes: Buffer): void {
    if (stream === 'mesh') this.#append(stream, bytes)
    else if (!this.#isFull) this.#append(stream, this.#filters[stream].push(bytes))
  }

  /** Writes the bytes that were held back, and closes the file. */
  [Symbol.dispose](): void {
    for (const stream of ['stdout', 'stderr'] as const)
      this.#append(stream, this.#filters[stream].release())
    this.#close()
  }

  #append(stream: LogStream, bytes: Buffer): void {
    const isOutput = stream !== 'mesh'
    for (let at = 0; at < bytes.byteLength;) {
      if (isOutput && this.#isFull) return
      const room = isOutput ? this.sizeBytesMax - this.sizeBytes - LOG_RECORD_HEAD_BYTES : Infinity
      if (room <= 0) {
        this.#isFull = true
        return this.#options.onFull()
      }
      const piece = bytes.subarray(at, at + Math.min(LOG_RECORD_BYTES_MAX, room))
      this.#write(encodeLogRecord({ stream, atMs: this.#elapsedMs(), bytes: piece }))
      at += piece.byteLength
    }
  }

  #write(record: Uint8Array): void {
    if (this.#file === undefined) return
    try {
      writeFileSync(this.#file, record)
    } catch (error) {
      this.#dropPartialRecord(this.#file)
      this.#close()
      return this.#options.onBroken(messageOf(error))
    }
    this.sizeBytes += record.byteLength
    this.#options.onGrowth(this.sizeBytes, false)
  }

  #dropPartialRecord(file: number): void {
    try {
      ftruncateSync(file, this.sizeBytes)
    } catch {
      // The caller reports the error of the write, and readers stop at `sizeBytes`.
    }
  }

  #close(): void {
    if (this.#file !== undefined) closeSync(this.#file)
    this.#file = undefined
  }
}
