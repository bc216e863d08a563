/** The journal's LevelDB key layout, and the writer of a new generation (the copy that a compaction produces). */
import type { Database } from '../../../store/open-level.ts'
import { JournalLossDetector } from './journal-loss-detector.ts'

export const JOURNAL_FORMAT = 1
/** Key of the entry that holds the format version and the number of the journal's current copy (generation). */
export const META_KEY = Buffer.from('meta')
/** First byte of every journal record's key. */
const FACT_KEY = 'g'.charCodeAt(0)
/** Exclusive upper bound of the record keys of all generations. */
export const RECORDS_END_KEY = Buffer.from('h')
/** Number of records per write batch. */
const WRITE_AT_ONCE = 1000

export const encodeMeta = (generation: number): Uint8Array =>
  Buffer.from(`${JOURNAL_FORMAT} ${generation}`)

export function journalRecordKey(generation: number, sequence: number): Uint8Array {
  // Use a pooled buffer: Level's native code would first have to move any other small buffer off the heap.
  const key = Buffer.allocUnsafe(13)
  key[0] = FACT_KEY
  key.writeUInt32BE(generation, 1)
  key.writeUInt32BE(Math.floor(sequence / 2 ** 32), 5)
  key.writeUInt32BE(sequence >>> 0, 9)
  return key
}
export const generationOf = (key: Uint8Array): number => Buffer.from(key).readUInt32BE(1)
export const sequenceOf = (key: Uint8Array): number => Number(Buffer.from(key).readBigUInt64BE(5))

export class CompactedJournalWriter {
  readonly number: number
  readonly lossDetector = new JournalLossDetector()
  readonly #db: Database
  #batch: { type: 'put'; key: Uint8Array; value: Uint8Array }[] = []

  constructor(db: Database, number: number) {
    this.#db = db
    this.number = number
  }

  add(value: Uint8Array): void {
    this.lossDetector.add(this.lossDetector.last + 1, value)
    this.#batch.push({
      type: 'put',
      key: journalRecordKey(this.number, this.lossDetector.last),
      value,
    })
  }

  get isFull(): boolean {
    return this.#batch.length >= WRITE_AT_ONCE
  }

  /** Each batch is synced: LevelDB closes a full log file without a sync, and a later sync reaches only the newest log file. */
  async write(): Promise<void> {
    const batch = this.#batch
    this.#batch = []
    await this.#db.batch(batch, { sync: true })
  }

  /** Flushes the new copy of the journal to disk, then makes it current by updating the metadata key. */
  async end(): Promise<void> {
    if (this.#batch.length > 0) await this.write()
    await this.#db.put(META_KEY, encodeMeta(this.number), { sync: true })
  }
}
