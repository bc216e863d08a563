/**
 * A node's replica of the index of all caches, in Level. Only recently found entries are in memory, so its size costs
 * neither start-up time nor heap. Every change keeps these rows consistent in one write:
 *
 * | row | value |
 * |---|---|
 * | `e` cache key | the entry, and its position in the change log |
 * | `l` position | cache and key: the change log, with one row for each entry, at its last change |
 * | `u` cache time key | nothing: the entries in the order of their last use |
 * | `t` cache; `w` cache writer | number and size of the entries |
 * | `v` digest | the number of entries with this value |
 * | `g` digest | nothing: a value that no entry has any more |
 * | `j` cache group | the keys of the group's entries, the latest first |
 * | `m` name | a number that the caller keeps, such as its position in another node's log |
 */
import type { Logger } from 'pino'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import type { CatalogCache, CacheUsage } from '../../wire/caches/cache-catalog.ts'
import { CacheEntry, INLINE_BATCH_BYTES_MAX } from '../../wire/caches/cache-messages.ts'
import { decodeObject, encodePooled } from '../../wire/codec/cbor.ts'
import { digestFromBytes, type Digest } from '../../wire/core/digest.ts'
import { openCacheDatabase } from '../open-level.ts'
import { isBuiltIn, isSignedBy } from './built-in.ts'
import { quotaCostOf, isCacheEntryLive, mergeCacheEntries } from './entry-rules.ts'
import { unpackDigests, digestToRowKey, RowDatabase, type RowTransaction } from './row-database.ts'

const NUMBER_BYTES = 8
/** Size of Level's write buffer. Large, because keys are random and each flush triggers a compaction. */
const WRITE_BUFFER_BYTES = 8 * 1024 * 1024
/** Level maps each open table of 2 MiB into memory. A million results take about this many; others are opened on demand. */
const OPEN_FILES_MAX = 500
const BATCH = 1_000
/** Number of decoded entries of named caches that are kept in memory. */
const RECENT_MAX = 16_384
/** A cache over its quota is trimmed towards this share of it, so that not every write evicts. */
const TRIMMED_SHARE = 0.99
/** Number of entries evicted per write. The write that gets below the quota is the last, however large the cache is. */
const TRIM_BATCH = 250
const NOTHING = new Uint8Array()
const HEAD = 'mhead'
const ID = 'mid'
const REFILLING = 'mrefilling'
/** Key of the row with the log position up to which a cache's entries are invalid. */
const voidRow = (cache: string): string => `mvoid${cache}`
/** Maximum number of cached results per job; there is one for each environment that built it. */
const ACTIONS_PER_JOB_MAX = 8
const CLOCK = 'clock'
/** Maximum step by which the time used to expire entries follows the wall clock, in case a jump is an error. */
const CLOCK_STEP_MS = 3600_000

const digestAtEnd = (row: string): Digest => digestFromBytes(Buffer.from(row.slice(-32), 'latin1'))

/** Encodes non-negative numbers as big-endian doubles, whose bytes sort in numeric order. */
function numbers(...values: readonly number[]): Buffer {
  const bytes = Buffer.allocUnsafe(values.length * NUMBER_BYTES)
  for (const [at, value] of values.entries()) bytes.writeDoubleBE(value, at * NUMBER_BYTES)
  return bytes
}
const numberIn = (bytes: Uint8Array | undefined, at = 0): number =>
  bytes === undefined
    ? 0
    : new DataView(bytes.buffer, bytes.byteOffset).getFloat64(at * NUMBER_BYTES)
const sortable = (value: number): string => numbers(value).toString('latin1')
const usageIn = (bytes: Uint8Array | undefined): CacheUsage => ({
  entries: numberIn(bytes),
  bytes: numberIn(bytes, 1),
})

const entryRow = (cache: string, key: Digest): string => `e${cache}${digestToRowKey(key)}`
const groupRow = (cache: string, group: Digest): string => `j${cache}${digestToRowKey(group)}`
const useRow = ({ cache, usedAtWallMs, key }: CacheEntry): string =>
  `u${cache}${sortable(usedAtWallMs)}${digestToRowKey(key)}`
const entryIn = (bytes: Uint8Array): CacheEntry =>
  decodeObject(CacheEntry, bytes.subarray(NUMBER_BYTES), 'entry of a cache')

/** Opens the table. A corrupt database is recreated and refills from the other replicas. */
export function openEntryTable(
  deps: { readonly clock: Clock; readonly log: Logger },
  options: { readonly directory: string },
): Promise<EntryTable> {
  return openCacheDatabase(
    deps,
    { ...options, writeBufferBytes: WRITE_BUFFER_BYTES, openFilesMax: OPEN_FILES_MAX },
    async (db) => new EntryTable(deps.clock, new RowDatabase(db)),
  )
}

class EntryTable implements AsyncDisposable {
  readonly #clock: Clock
  readonly #rows: RowDatabase
  /** An id that changes each time the table is opened. */
  readonly session: number
  /** Id of the change log. Assigned when the log is first written, and kept when the table is reopened. */
  readonly id: number
  readonly #recent = new BoundedMap<string, CacheEntry>(RECENT_MAX)
  readonly #voidUpTo = new Map<string, number>()
  /** Ids of the caches in the table when they were last listed, plus those written to since. */
  #ids = new Set<string>()
  #seq: number

  constructor(clock: Clock, rows: RowDatabase) {
    this.#clock = clock
    this.#rows = rows
    rows.onWritten = (keys) => {
      for (const key of keys) this.#recent.delete(key)
    }
    // Peers store log positions. Starting from the clock prevents their reuse after a power cut or database loss.
    this.#seq = Math.max(this.head, clock.wallMs() * 1000)
    this.session = this.#seq
    this.id = numberIn(rows.get(ID)) || this.session
  }

  /** Position of the latest entry in the change log. */
  get head(): number {
    return numberIn(this.#rows.get(HEAD))
  }

  /** The time used to delete expired entries. Unlike lookups, it follows clock jumps slowly, as they may be errors. */
  get #expiryWallMs(): number {
    return Math.min(this.#clock.wallMs(), (this.markOf(CLOCK) || Infinity) + CLOCK_STEP_MS)
  }

  /** Whether the wall clock has moved back since entries were last expired. */
  get wasClockAhead(): boolean {
    return this.#clock.wallMs() < this.markOf(CLOCK)
  }

  /** Moves the time used for expiry towards the wall clock; call periodically. Normally writes twice an hour. */
  async followClock(): Promise<void> {
    if (this.wasClockAhead || this.#clock.wallMs() - this.markOf(CLOCK) > CLOCK_STEP_MS / 2)
      await this.setMark(CLOCK, this.#expiryWallMs)
  }

  /** Returns the stored entry, even if expired or cleared. */
  find(cache: string, key: Digest): CacheEntry | undefined {
    const row = entryRow(cache, key)
    const known = this.#recent.get(row)
    if (known !== undefined) return known
    const entry = this.#unlessVoid(this.#rows.get(row))
    // Entries of the built-in caches are larger, and can become void without a write of their row.
    if (entry !== undefined && entry.inline === undefined) this.#recent.set(row, entry)
    return entry
  }

  keysOf(cache: string, group: Digest): Digest[] {
    return unpackDigests(this.#rows.get(groupRow(cache, group)))
  }

  #unlessVoid(bytes: Uint8Array | undefined): CacheEntry | undefined {
    const entry = bytes && entryIn(bytes)
    if (entry?.inline === undefined) return entry
    const upTo = this.#voidUpTo.getOrInsertComputed(entry.cache, () =>
      numberIn(this.#rows.get(voidRow(entry.cache))),
    )
    return numberIn(bytes) > upTo ? entry : undefined
  }

  /** Atomically invalidates all entries of these built-in caches, and restarts replication from the other replicas. */
  async invalidate(caches: readonly string[]): Promise<void> {
    await this.removeMarks()
    await this.#rows.transact((rows) => {
      for (const cache of caches) rows.set(voidRow(cache), numbers(this.#seq))
      rows.set(REFILLING, NOTHING)
    })
    this.#voidUpTo.clear()
  }

  /** Whether invalidated caches are still being refilled from the other replicas. Survives restarts. */
  get isRefilling(): boolean {
    return this.#rows.get(REFILLING) !== undefined
  }

  endRefill(): Promise<void> {
    return this.#rows.transact((rows) => rows.set(REFILLING, undefined))
  }

  sync(): Promise<void> {
    return this.#rows.sync()
  }

  /** Merges local or replicated entries, skipping expired or cleared ones and those of unknown caches. */
  merge(entries: readonly CacheEntry[], caches: ReadonlyMap<string, CatalogCache>): Promise<void> {
    return this.#rows.transact((rows) => {
      const [nowWallMs, seqBefore] = [this.#expiryWallMs, this.#seq]
      for (const told of entries) {
        const cache = caches.get(told.cache)
        if (cache === undefined || !isCacheEntryLive(told, cache, nowWallMs)) continue
        if (isBuiltIn(cache) !== (told.inline !== undefined)) continue
        const row = entryRow(told.cache, told.key)
        const bytes = rows.get(row)
        const known = this.#unlessVoid(bytes)
        if (known && isCacheEntryLive(known, cache, nowWallMs) && !replaces(told, known, cache))
          continue
        const before = known ?? (bytes && entryIn(bytes))
        if (before !== undefined) unlist(rows, before, numberIn(bytes))
        this.#list(rows, row, told)
        // Most changes only update the last-use time, which affects neither the totals nor the group index.
        if (before !== undefined && isCountedAlike(before, told)) continue
        if (before !== undefined) count(rows, before, -1)
        count(rows, told, 1)
      }
      if (this.#seq !== seqBefore) rows.set(ID, numbers(this.id))
    })
  }

  #list(rows: RowTransaction, row: string, entry: CacheEntry): void {
    const seq = ++this.#seq
    this.#ids.add(entry.cache)
    rows.set(row, Buffer.concat([numbers(seq), encodePooled(CacheEntry, entry)]))
    rows.set(`l${sortable(seq)}`, Buffer.from(row, 'latin1'))
    rows.set(useRow(entry), NOTHING)
    rows.set(HEAD, numbers(seq))
  }

  #remove(rows: RowTransaction, row: string): void {
    const bytes = rows.get(row)
    if (bytes === undefined) return
    const entry = entryIn(bytes)
    rows.set(row, undefined)
    unlist(rows, entry, numberIn(bytes))
    count(rows, entry, -1)
  }

  /** Returns the entries that changed after a log position, oldest change first. */
  async changes(
    after: number,
    countMax: number,
  ): Promise<{ entries: CacheEntry[]; upTo: number; hasMore: boolean }> {
    const { head } = this
    // A position past the end of the change log is from an earlier log that was lost, so start from the beginning.
    const from = after > head ? 0 : after
    const log = await this.#rows.range({ prefix: 'l', after: `l${sortable(from)}`, countMax })
    const entries: CacheEntry[] = []
    let last = 0
    let inlineBytes = 0
    for (const [position, row] of log) {
      if (inlineBytes >= INLINE_BATCH_BYTES_MAX) return { entries, upTo: last, hasMore: true }
      const entry = this.#unlessVoid(this.#rows.get(Buffer.from(row).toString('latin1')))
      if (entry !== undefined) entries.push(entry)
      inlineBytes += entry?.inline?.byteLength ?? 0
      last = numberIn(Buffer.from(position.slice(1), 'latin1'))
    }
    const hasMore = log.length === countMax
    return { entries, upTo: hasMore ? last : Math.max(head, last), hasMore }
  }

  /** Whether the blob is the value of an entry. */
  isValue(digest: Digest): boolean {
    return this.#rows.get(`v${digestToRowKey(digest)}`) !== undefined
  }

  /** Returns an upper bound on the changes after a position. It is inexact because positions jump at each start. */
  changesAtMost(after: number): number {
    const total = this.#ids.values().reduce((sum, id) => sum + this.usageOf(id).entries, 0)
    return Math.min(total, Math.max(0, this.head - after))
  }

  usageOf(cache: string): CacheUsage {
    return usageIn(this.#rows.get(`t${cache}`))
  }

  async writersOf(cache: string, countMax: number): Promise<(CacheUsage & { writer: string })[]> {
    const prefix = `w${cache}`
    return (await this.#rows.range({ prefix, countMax })).map(([row, usage]) => ({
      writer: Buffer.from(row.slice(prefix.length), 'latin1').toString(),
      ...usageIn(usage),
    }))
  }

  async caches(): Promise<string[]> {
    const ids = (await this.#rows.range({ prefix: 't', countMax: BATCH })).map(([row]) =>
      row.slice(1),
    )
    this.#ids = new Set([
      ...ids,
      ...this.#ids.values().filter((id) => this.usageOf(id).entries > 0),
    ])
    return ids
  }

  /** Evicts expired entries, and the least recently used ones if the cache is over its quota. */
  async trim({
    id,
    quotaBytes,
    ageMs,
  }: Pick<CatalogCache, 'id' | 'quotaBytes' | 'ageMs'>): Promise<void> {
    const expired = `u${id}${sortable(Math.max(0, this.#expiryWallMs - ageMs))}`
    for (let after: string | undefined, isDone = false; !isDone;) {
      const bytesMax = this.usageOf(id).bytes > quotaBytes ? quotaBytes * TRIMMED_SHARE : Infinity
      const oldest = await this.#rows.range({ prefix: `u${id}`, after, countMax: TRIM_BATCH })
      after = oldest.at(-1)?.[0]
      isDone = oldest.length < TRIM_BATCH
      await this.#rows.transact((rows) => {
        for (const [row] of oldest) {
          const { entries, bytes } = usageIn(rows.get(`t${id}`))
          const isOver = bytes > quotaBytes || (bytes > bytesMax && entries > 1)
          if (!isOver && row >= expired) {
            isDone = true
            return
          }
          // Skip an entry that was used after the scan: that removed this row from the last-use index.
          if (rows.get(row) !== undefined) this.#remove(rows, entryRow(id, digestAtEnd(row)))
        }
      })
    }
  }

  async *entriesOf(cache: string): AsyncGenerator<CacheEntry[]> {
    for (let after: string | undefined; ;) {
      const some = await this.#rows.range({ prefix: `e${cache}`, after, countMax: BATCH })
      if (some.length === 0) return
      after = some.at(-1)?.[0]
      yield some.map(([, bytes]) => entryIn(bytes))
    }
  }

  async removeWhere(
    cache: string,
    isVoid: (entry: CacheEntry) => boolean,
    signal: AbortSignal,
  ): Promise<void> {
    for await (const some of this.entriesOf(cache)) {
      signal.throwIfAborted()
      await this.#rows.transact((rows) => {
        for (const row of some.filter(isVoid).map(({ key }) => entryRow(cache, key))) {
          // The key may have been written again since it was listed.
          const bytes = rows.get(row)
          if (bytes !== undefined && isVoid(entryIn(bytes))) this.#remove(rows, row)
        }
      })
    }
  }

  /** Returns the values that no entry references, in digest order. */
  async unusedValues(after: Digest | undefined, countMax: number): Promise<Digest[]> {
    const range = { prefix: 'g', after: after && `g${digestToRowKey(after)}`, countMax }
    return (await this.#rows.range(range)).map(([row]) => digestAtEnd(row))
  }

  /** Stops tracking unused values; call once they are deleted from the store. */
  forgetValues(digests: readonly Digest[]): Promise<void> {
    return this.#rows.transact((rows) => {
      for (const digest of digests) rows.set(`g${digestToRowKey(digest)}`, undefined)
    })
  }

  /** Returns the number saved under `name`, or 0 if there is none. */
  markOf(name: string): number {
    return numberIn(this.#rows.get(`m:${name}`))
  }

  /** Saves a named number. The write is ordered after all earlier changes. */
  setMark(name: string, value: number): Promise<void> {
    return this.#rows.transact((rows) =>
      rows.set(`m:${name}`, value === 0 ? undefined : numbers(value)),
    )
  }

  async removeMarks(): Promise<void> {
    const marks = await this.#rows.range({ prefix: 'm:', countMax: Infinity })
    await this.#rows.transact((rows) => {
      for (const [row] of marks) rows.set(row, undefined)
    })
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#rows[Symbol.asyncDispose]()
  }
}

export type { EntryTable }

/** Whether a received entry replaces the stored one. Verifies signatures only on conflict; a forgery never wins. */
function replaces(told: CacheEntry, known: CacheEntry, cache: CatalogCache): boolean {
  const isLater = mergeCacheEntries(known, told) === told
  if (!isBuiltIn(cache) || isSameWrite(told, known)) return isLater
  return isLater ? isSignedBy(told, cache.signer) : !isSignedBy(known, cache.signer)
}

const isCountedAlike = (a: CacheEntry, b: CacheEntry): boolean =>
  a.writtenAtWallMs === b.writtenAtWallMs &&
  a.group === b.group &&
  a.writer === b.writer &&
  a.blob.digest === b.blob.digest &&
  a.blob.size === b.blob.size

const isSameWrite = (a: CacheEntry, b: CacheEntry): boolean =>
  isCountedAlike(a, b) &&
  Buffer.compare(a.inline ?? NOTHING, b.inline ?? NOTHING) === 0 &&
  Buffer.compare(a.signature ?? NOTHING, b.signature ?? NOTHING) === 0

/** Removes an entry from the change log and the LRU index. */
function unlist(rows: RowTransaction, entry: CacheEntry, seq: number): void {
  rows.set(`l${sortable(seq)}`, undefined)
  rows.set(useRow(entry), undefined)
}

/** Removes the entry's key from its group (the cached results of one job), and prepends the keys in `first`. */
function regroup(
  rows: RowTransaction,
  { cache, key, group }: CacheEntry,
  first: readonly Digest[],
): void {
  if (group === undefined) return
  const row = groupRow(cache, group)
  const others = unpackDigests(rows.get(row)).filter((other) => other !== key)
  const keys = [...first, ...others].slice(0, ACTIONS_PER_JOB_MAX)
  rows.set(row, keys.length === 0 ? undefined : Buffer.from(keys.join(''), 'hex'))
}

/** Adds (`sign` 1) or removes (-1) an entry in its group and in the totals of its cache, writer and value. */
function count(rows: RowTransaction, entry: CacheEntry, sign: 1 | -1): void {
  const { cache, key, writer, blob, inline } = entry
  regroup(rows, entry, sign === 1 ? [key] : [])
  const ofWriter = inline ? [] : [`w${cache}${Buffer.from(writer).toString('latin1')}`]
  for (const row of [`t${cache}`, ...ofWriter]) {
    const { entries, bytes } = usageIn(rows.get(row))
    const sums = numbers(entries + sign, bytes + sign * quotaCostOf(blob.size))
    rows.set(row, entries + sign === 0 ? undefined : sums)
  }
  if (inline !== undefined) return
  const value = digestToRowKey(blob.digest)
  const useCount = numberIn(rows.get(`v${value}`)) + sign
  rows.set(`v${value}`, useCount === 0 ? undefined : numbers(useCount))
  rows.set(`g${value}`, useCount === 0 ? NOTHING : undefined)
}
