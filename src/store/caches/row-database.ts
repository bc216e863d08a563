/** Serialized transactions on a Level database, with group commit. */
import { digestFromBytes, type Digest } from '../../wire/core/digest.ts'
import { LevelReopener } from '../level-reopener.ts'
import {
  markCacheCorrupt,
  isCorruptionError,
  syncWriteAheadLogs,
  type Database,
} from '../open-level.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** The rows as seen within a transaction. Keys are Latin-1 text, one character for each byte. */
export interface RowTransaction {
  get(key: string): Uint8Array | undefined
  /** Writes a row, or deletes it if `value` is undefined. */
  set(key: string, value: Uint8Array | undefined): void
}

export interface RowRange {
  readonly prefix: string
  /** Exclusive lower bound, including the prefix. */
  readonly after?: string | undefined
  readonly countMax: number
}

export const digestToRowKey = (digest: Digest): string =>
  Buffer.from(digest, 'hex').toString('latin1')
export const unpackDigests = (bytes: Uint8Array = new Uint8Array()): Digest[] =>
  Array.from({ length: bytes.byteLength / 32 }, (_, at) =>
    digestFromBytes(bytes.subarray(at * 32, at * 32 + 32)),
  )

const bytesOf = (key: string): Buffer => Buffer.from(key, 'latin1')
/** Suffix that sorts after every key with the same prefix, since no key is this long. */
const LAST = '\xff'.repeat(64)

export class RowDatabase implements AsyncDisposable {
  readonly #db: Database
  readonly #reopener: LevelReopener
  #waiting: ((rows: RowTransaction) => void)[] = []
  /** The write that the waiting transactions will be part of. */
  #next: Promise<void> | undefined
  readonly #queue = new SerialQueue()

  /** Called with the keys of each write, before its transactions resolve or reject. */
  onWritten: (keys: Iterable<string>) => void = () => undefined

  constructor(db: Database) {
    this.#db = db
    this.#reopener = new LevelReopener(db, { isCache: true })
  }

  /** Reads a committed row. */
  get(key: string): Uint8Array | undefined {
    try {
      return this.#reopener.readable.getSync(bytesOf(key))
    } catch (error) {
      throw this.#noted(error)
    }
  }

  async range({ prefix, after, countMax }: RowRange): Promise<[string, Uint8Array][]> {
    const from = after === undefined ? { gte: bytesOf(prefix) } : { gt: bytesOf(after) }
    const options = { ...from, lt: bytesOf(prefix + LAST), limit: countMax, fillCache: false }
    try {
      const rows = await this.#reopener.read((db) => db.iterator(options).all())
      return rows.map(([key, value]) => [Buffer.from(key).toString('latin1'), value])
    } catch (error) {
      throw this.#noted(error)
    }
  }

  /** Resolves once the changes would survive a process crash. On a full disk, throws MESH0503 and changes nothing. */
  transact(change: (rows: RowTransaction) => void): Promise<void> {
    this.#waiting.push(change)
    if (this.#next !== undefined) return this.#next
    return (this.#next = this.#queue.run(() => this.#commit()))
  }

  async #commit(): Promise<void> {
    const changes = this.#waiting
    this.#waiting = []
    this.#next = undefined
    const changed = new Map<string, Uint8Array | undefined>()
    const rows: RowTransaction = {
      get: (key) => (changed.has(key) ? changed.get(key) : this.get(key)),
      set: (key, value) => void changed.set(key, value),
    }
    for (const change of changes) change(rows)
    if (changed.size === 0) return
    await this.#reopener
      .write(() => {
        const batch = this.#db.batch()
        for (const [key, value] of changed)
          if (value === undefined) batch.del(bytesOf(key))
          else batch.put(bytesOf(key), value)
        return batch.write()
      })
      .catch((error: unknown) => {
        throw this.#noted(error)
      })
      .finally(() => this.onWritten(changed.keys()))
  }

  sync(): Promise<void> {
    return syncWriteAheadLogs(this.#db)
  }

  #noted(error: unknown): unknown {
    if (isCorruptionError(error)) markCacheCorrupt(this.#db)
    return error
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#queue.settled()
    await this.#reopener.close()
  }
}
