/** A table as a log of its changes in etcd, which is rewritten when most of it is outdated. */
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { applyChanges, type RowChanges, type Table } from '../state/durable-state.ts'
import type { EtcdLog } from './etcd-log.ts'

/** How long a caller waits for a write. After a timeout, the changes are still stored once etcd is back. */
const TABLE_WRITE_MS = 5_000
const REWRITE_BYTES_MIN = 1024 * 1024
const HEAD_BYTES = 3

export function encodeRowChange(key: string, value: Uint8Array | null): Uint8Array {
  const head = Buffer.of(Number(value !== null), 0, 0)
  head.writeUInt16BE(Buffer.byteLength(key), 1)
  return Buffer.concat([head, Buffer.from(key), value ?? new Uint8Array()])
}

export function replayRowChanges(changes: readonly Uint8Array[]): Map<string, Uint8Array> {
  const rows = new Map<string, Uint8Array>()
  for (const { buffer, byteOffset, byteLength } of changes) {
    const change = Buffer.from(buffer, byteOffset, byteLength)
    const valueAt = HEAD_BYTES + change.readUInt16BE(1)
    const key = change.toString('utf8', HEAD_BYTES, valueAt)
    if (change[0] === 0) rows.delete(key)
    else rows.set(key, change.subarray(valueAt))
  }
  return rows
}

export class EtcdTable implements Table {
  readonly rows: Map<string, Uint8Array>
  readonly #clock: Clock
  readonly #log: EtcdLog
  /** Pending changes for the next batched write. The latest change to a row wins. */
  #waiting: Map<string, Uint8Array | null> | undefined
  #last: Promise<void> = Promise.resolve()
  #rewriteAtBytes = REWRITE_BYTES_MIN

  constructor(clock: Clock, log: EtcdLog) {
    this.#clock = clock
    this.#log = log
    this.rows = replayRowChanges(log.values())
  }

  /** Writes the row changes to etcd. Throws MESH0116 if leadership is lost, and MESH0117 if etcd fails. */
  async write(changes: RowChanges): Promise<void> {
    applyChanges(this.rows, changes)
    if (this.#waiting === undefined) {
      const waiting = (this.#waiting = new Map())
      const flush = (): Promise<void> => this.#flush(waiting)
      this.#last = this.#last.then(flush, flush)
    }
    for (const [key, value] of changes) this.#waiting.set(key, value)
    const late = (): Error =>
      new MeshError(
        'MESH0117',
        'etcd has not stored the change yet; it does so when it is back, unless another root takes over',
        {
          hints: ['see what is wrong: mesh status'],
        },
      )
    using limit = deadline(this.#clock, TABLE_WRITE_MS, late)
    await raceWithAbort(this.#last, limit.signal)
  }

  async #flush(changes: RowChanges): Promise<void> {
    const log = this.#log
    this.#waiting = undefined
    const encoded = (rows: RowChanges): Uint8Array[] =>
      [...rows].map(([key, value]) => encodeRowChange(key, value))
    if (log.sizeBytes < this.#rewriteAtBytes) return log.append(encoded(changes))
    await log.rewrite(() => false, encoded(this.rows))
    this.#rewriteAtBytes = Math.max(REWRITE_BYTES_MIN, 3 * log.sizeBytes)
  }

  async [Symbol.asyncDispose](): Promise<void> {}
}
