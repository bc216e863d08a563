/**
 * The blob store's index in Level: size and last use of each blob, their order of last use, and totals.
 *
 * The index is only a cache and can be rebuilt from the files (fs/recovery.ts). Changes are visible immediately and
 * written in batches. Each batch includes the totals and marks unsynced blobs, so crash recovery needs no full scan.
 */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import { diskBytesOf } from '../base/blocks.ts'
import { BoundedMap } from '../base/bounded-map.ts'
import { digestFromBytes, type Digest } from '../wire/core/digest.ts'
import type { StoreStats } from './blob-store.ts'
import {
  adjustStats,
  decodeRecord,
  decodeTotals,
  encodeRecord,
  encodeTotals,
  type BlobRecord,
  type BlobTotals,
} from './blob-record.ts'
import { LevelReopener } from './level-reopener.ts'
import {
  CACHE_DB_OPTIONS,
  isCorruptionError,
  openLevel,
  syncWriteAheadLogs,
  type Database,
} from './open-level.ts'
import { decodeUse, encodeUse, USE_ORDER_RANGE, lruIndexKey, type BlobUse } from './use-order.ts'

/** Maximum number of unwritten changes; beyond it, writers wait. */
const PENDING_MAX = 10_000
const BATCH_MAX = 1_000
const SCAN_BATCH = 1_000
/** Maximum number of records cached in memory. Jobs look up the same inputs repeatedly, and a test has tens of thousands. */
const RECENT_MAX = 32_768

/** A range of digests to scan; the whole index by default. */
export interface ScanRange {
  readonly firstByte?: number
  /** The scan starts after this digest. */
  readonly after?: Digest
}

/** A pending write: `record` replaces `base`, the value now in the database. */
interface Change {
  readonly record: BlobRecord | undefined
  base: BlobRecord | undefined
}

/** Keys: `b` + digest → record; `u` + digest → marker of an unsynced blob; `t` → totals; `v` → format; `l`: see use-order.ts. */
const [BLOB, UNSYNCED] = [0x62, 0x75]
const BLOB_RANGE = { gt: Buffer.of(BLOB), lt: Buffer.of(BLOB + 1) }
const TOTALS_KEY = Buffer.from('t')
const FORMAT_KEY = Buffer.from('v')
const FORMAT = Buffer.from('2')
const NOTHING = Buffer.alloc(0)

export class BlobIndex {
  readonly #db: Database
  readonly #reopener: LevelReopener
  readonly #log: Logger
  readonly #pending = new Map<Digest, Change>()
  /** The database's records of recently used digests; null if it has none. */
  readonly #recent = new BoundedMap<Digest, BlobRecord | null>(RECENT_MAX)
  #writing: Promise<number> | undefined
  #isDraining = false
  #stats: BlobTotals
  /** The store's size and count totals as of the last batch written to the database. */
  #written: BlobTotals
  #lastUseMs: number
  #isOrdered: boolean
  #ordering: Promise<void> | undefined
  #isClosing = false
  /** The order has no earlier time. A scan from its very start would step over the keys that evictions have deleted. */
  #oldestMs = 0

  constructor(db: Database, log: Logger) {
    this.#db = db
    this.#reopener = new LevelReopener(db, { isCache: true })
    this.#log = log
    const { stats, lastUseMs, isOrdered } = decodeTotals(db.getSync(TOTALS_KEY))
    this.#isOrdered = isOrdered
    this.#stats = stats
    this.#written = stats
    this.#lastUseMs = lastUseMs
  }

  stats(): StoreStats {
    const { count, bytes } = this.#stats
    return { count, bytes }
  }

  get diskBytes(): number {
    return this.#stats.diskBytes
  }

  /** Counts the blocks if an older version has written the index. It must precede all changes; a million blobs take seconds. */
  async countBlocks(): Promise<void> {
    if (!Number.isNaN(this.diskBytes)) return
    let diskBytes = 0
    for await (const batch of this.scan())
      for (const [, { sizeBytes }] of batch) diskBytes += diskBytesOf(sizeBytes)
    this.#stats = { ...this.#stats, diskBytes }
    this.#written = this.#stats
    // The next batch writes the totals, so the store also opens on a full disk.
  }

  /** The latest time at which any blob was used or verified. */
  get lastUseMs(): number {
    return this.#lastUseMs
  }

  find(digest: Digest): BlobRecord | undefined {
    const change = this.#pending.get(digest)
    return change === undefined ? this.#read(digest) : change.record
  }

  #read(digest: Digest): BlobRecord | undefined {
    const known = this.#recent.get(digest)
    if (known !== undefined) return known ?? undefined
    const value = this.#reopener.readable.getSync(keyOf(BLOB, digest))
    const record = value && decodeRecord(value)
    this.#recent.set(digest, record ?? null)
    return record
  }

  /** Sets a blob's record, or removes it if `record` is undefined. */
  set(digest: Digest, record: BlobRecord | undefined): void {
    const change = this.#pending.get(digest)
    const base = change === undefined ? this.#read(digest) : change.base
    const current = change === undefined ? base : change.record
    this.#stats = adjustStats(this.#stats, current, record)
    this.#lastUseMs = Math.max(this.#lastUseMs, record?.usedAtMs ?? 0, record?.checkedAtMs ?? 0)
    this.#pending.set(digest, { record, base })
    if (this.#isDraining) return
    // Unwritten changes stay pending; the next change or flush retries them.
    this.#drain().catch((error: unknown) => this.#log.warn({ err: error }, 'index not written'))
  }

  async #drain(): Promise<void> {
    this.#isDraining = true
    try {
      while (this.#pending.size > 0) await this.#writeNext()
    } finally {
      this.#isDraining = false
    }
  }

  /** Applies backpressure: flushes if too many changes are pending. */
  async settle(): Promise<void> {
    if (this.#pending.size >= PENDING_MAX) await this.flush()
  }

  /** Resolves once the blobs' latest changes are in the database and would survive a process crash. */
  async written(...digests: readonly Digest[]): Promise<void> {
    for (const digest of digests) while (this.#pending.has(digest)) await this.#writeNext()
  }

  /** Writes all pending changes. Does not wait for changes made after the call. */
  async flush(): Promise<void> {
    for (let left = this.#pending.size; left > 0 && this.#pending.size > 0;)
      left -= await this.#writeNext()
  }

  /** Writes one batch at a time, since concurrent batches could be reordered. */
  #writeNext(): Promise<number> {
    this.#writing ??= this.#writeBatch().finally(() => {
      this.#writing = undefined
    })
    return this.#writing
  }

  /** Writes the oldest changes. Returns how many were not superseded during the write. */
  async #writeBatch(): Promise<number> {
    // Yield first, so that changes made in the same tick share a batch.
    await Promise.resolve()
    let stats = this.#written
    const changes = [...this.#pending.entries().take(BATCH_MAX)]
    for (const [, { record, base }] of changes) stats = adjustStats(stats, base, record)
    await this.#reopener.write(() => this.#write(changes, stats))
    this.#written = stats
    let lastCount = 0
    for (const [digest, change] of changes) {
      // Remembering each evicted blob would displace the records that jobs look up, and fill the heap with garbage.
      if (change.record === undefined) this.#recent.delete(digest)
      else this.#recent.set(digest, change.record)
      const pending = this.#pending.get(digest)
      if (pending === undefined) continue
      pending.base = change.record
      if (pending !== change) continue
      this.#pending.delete(digest)
      lastCount++
    }
    return lastCount
  }

  async #write(changes: readonly (readonly [Digest, Change])[], stats: BlobTotals): Promise<void> {
    const batch = this.#db.batch()
    for (const [digest, { record, base }] of changes) {
      if (record === undefined) batch.del(keyOf(BLOB, digest))
      else batch.put(keyOf(BLOB, digest), encodeRecord(record))
      if (base !== undefined && base.usedAtMs !== record?.usedAtMs)
        batch.del(lruIndexKey(base.usedAtMs, digest))
      if (record !== undefined && record.usedAtMs !== base?.usedAtMs) {
        batch.put(...encodeUse(digest, record))
        this.#oldestMs = Math.min(this.#oldestMs, record.usedAtMs)
      }
      const wasMarked = base?.isSynced === false
      const isMarked = record?.isSynced === false
      if (isMarked && !wasMarked) batch.put(keyOf(UNSYNCED, digest), NOTHING)
      if (wasMarked && !isMarked) batch.del(keyOf(UNSYNCED, digest))
    }
    batch.put(TOTALS_KEY, this.#encodeTotals(stats))
    await batch.write()
  }

  #encodeTotals(stats: BlobTotals): Uint8Array {
    return encodeTotals({ stats, lastUseMs: this.#lastUseMs, isOrdered: this.#isOrdered })
  }

  /** Runs a write between two batches of changes. */
  async #writeAlone(write: () => Promise<void>): Promise<void> {
    while (this.#writing !== undefined) await this.#writing
    this.#writing = this.#reopener
      .write(write)
      .then(() => 0)
      .finally(() => {
        this.#writing = undefined
      })
    await this.#writing
  }

  /** Flushes pending changes and syncs the database to disk. */
  async sync(): Promise<void> {
    await this.flush()
    await this.#writeAlone(async () => {
      await syncWriteAheadLogs(this.#db)
      await this.#db.put(FORMAT_KEY, FORMAT, { sync: true })
    })
  }

  /** Builds the order of last use if an older version has written the index. The index stays usable meanwhile. */
  async ordered(): Promise<void> {
    if (this.#isOrdered) return
    this.#ordering ??= this.#buildOrder().finally(() => {
      this.#ordering = undefined
    })
    await this.#ordering
  }

  async #buildOrder(): Promise<void> {
    await this.#writeAlone(() => this.#db.clear(USE_ORDER_RANGE))
    let gt: Uint8Array = BLOB_RANGE.gt
    const addNext = async (): Promise<void> => {
      const rows = await this.#rows({ ...BLOB_RANGE, gt, limit: SCAN_BATCH })
      const batch = this.#db.batch()
      for (const row of rows) batch.put(...encodeUse(...decodeRow(row)))
      this.#isOrdered = rows.length === 0
      await batch.put(TOTALS_KEY, this.#encodeTotals(this.#written)).write()
      gt = rows.at(-1)?.[0] ?? gt
    }
    while (!this.#isOrdered && !this.#isClosing) {
      await this.flush()
      await this.#writeAlone(addNext)
    }
  }

  /**
   * Yields the blobs that were last used up to `untilMs`, oldest first. Recheck each with `find` before acting on it.
   * This also works on a full disk, though in digest order if the order of last use cannot be built there.
   */
  async *oldestFirst(limit: number, untilMs = Infinity): AsyncGenerator<readonly BlobUse[]> {
    await Promise.allSettled([this.flush(), this.ordered()])
    const isOrdered = this.#isOrdered
    const range = isOrdered
      ? { gt: lruIndexKey(Math.max(0, this.#oldestMs - 1)), lt: lruIndexKey(untilMs) }
      : BLOB_RANGE
    for (let gt: Uint8Array | undefined = range.gt; gt !== undefined;) {
      const rows: Row[] = await this.#rows({ ...range, gt, limit })
      const uses = isOrdered
        ? rows.map(decodeUse)
        : rows.map(decodeRow).map(([digest, record]) => ({ digest, ...record }))
      if (isOrdered && gt === range.gt) this.#oldestMs = uses[0]?.usedAtMs ?? this.#oldestMs
      if (rows.length > 0) yield uses.filter(({ usedAtMs }) => usedAtMs <= untilMs)
      gt = rows.at(-1)?.[0]
    }
  }

  /** Yields a snapshot of the most recently used blobs, newest first. */
  async *newestFirst(limit: number): AsyncGenerator<readonly BlobUse[]> {
    await this.ordered()
    const iterator = this.#db.iterator({
      ...USE_ORDER_RANGE,
      reverse: true,
      limit,
      fillCache: false,
    })
    try {
      for (let rows; (rows = await iterator.nextv(SCAN_BATCH)).length > 0;)
        yield rows.map(decodeUse)
    } finally {
      await iterator.close()
    }
  }

  /** Leaves no iterator open, since the database may be reopened after a failed write. */
  #rows(range: { gt: Uint8Array; lt: Uint8Array; limit: number }): Promise<Row[]> {
    return this.#reopener.read((db) => db.iterator({ ...range, fillCache: false }).all())
  }

  /** Yields a snapshot of the records in digest order. Recheck a record with `find` before acting on it. */
  async *scan(range: ScanRange = {}): AsyncGenerator<readonly (readonly [Digest, BlobRecord])[]> {
    await this.flush()
    const { firstByte, after } = range
    const first = Buffer.alloc(33, 0).fill(BLOB, 0, 1)
    const last = Buffer.alloc(33, 0xff).fill(BLOB, 0, 1)
    if (firstByte !== undefined) {
      first.fill(firstByte, 1, 2)
      last.fill(firstByte, 1, 2)
    }
    const from = after === undefined ? { gte: first } : { gt: keyOf(BLOB, after) }
    const iterator = this.#db.iterator({ ...from, lte: last, fillCache: false })
    try {
      for (;;) {
        const entries = await iterator.nextv(SCAN_BATCH)
        if (entries.length === 0) return
        yield entries.map(decodeRow)
      }
    } finally {
      await iterator.close()
    }
  }

  async unsynced(): Promise<Digest[]> {
    const range = { gte: Buffer.of(UNSYNCED), lt: Buffer.of(UNSYNCED + 1) }
    const keys = await this.#reopener.read((db) => db.keys(range).all())
    return keys.map((key) => digestFromBytes(key.subarray(1)))
  }

  async close(): Promise<void> {
    this.#isClosing = true
    await Promise.allSettled([this.#ordering])
    try {
      await this.sync()
    } finally {
      await this.#reopener.close()
    }
  }
}

/**
 * Opens the index, which locks the store; throws MESH0105 if another process holds the lock. A corrupt or incompatible
 * index is discarded, and `isNew` tells the caller to rebuild it.
 */
export async function openBlobIndex(
  deps: { readonly log: Logger },
  options: { readonly directory: string },
): Promise<{ readonly index: BlobIndex; readonly isNew: boolean }> {
  const { directory } = options
  if (existsSync(join(directory, 'CURRENT'))) {
    try {
      const db = await openLevel({ directory, ...CACHE_DB_OPTIONS })
      const format = db.getSync(FORMAT_KEY)
      if (format !== undefined && FORMAT.equals(format))
        return { index: new BlobIndex(db, deps.log), isNew: false }
      await db.close()
      deps.log.info({ directory }, 'index has another format and is rebuilt')
    } catch (error) {
      if (!isCorruptionError(error)) throw error
      deps.log.warn({ err: error, directory }, 'index was corrupt and is rebuilt')
    }
  }
  await rm(directory, { recursive: true, force: true })
  // The index's format version is written only by the first sync, so an interrupted rebuild starts over.
  return {
    index: new BlobIndex(await openLevel({ directory, ...CACHE_DB_OPTIONS }), deps.log),
    isNew: true,
  }
}

type Row = readonly [key: Uint8Array, value: Uint8Array]

const decodeRow = ([key, value]: Row): [Digest, BlobRecord] => [
  digestFromBytes(key.subarray(1)),
  decodeRecord(value),
]

function keyOf(kind: number, digest: Digest): Uint8Array {
  const key = Buffer.allocUnsafe(33)
  key[0] = kind
  key.write(digest, 1, 'hex')
  return key
}
