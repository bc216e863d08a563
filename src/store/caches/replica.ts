/** Reads and writes this node's replica of the caches' index, and keeps each cache within its quota. */
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { CatalogCache } from '../../wire/caches/cache-catalog.ts'
import type { CacheEntry, EntryQuery, KeyedValue } from '../../wire/caches/cache-messages.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { isBuiltIn } from './built-in.ts'
import type { LocalCacheSet } from './local-cache-set.ts'
import { isCacheEntryLive } from './entry-rules.ts'
import type { EntryTable } from './entry-table.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Last-use updates are batched for this long, or up to USES_MAX. A crash loses only the current batch. */
const USES_MS = 10_000
const USES_MAX = 2_000
/** Once half a batch waits, an entry that was used within this time is not rewritten, which costs more than its hit. */
const BUSY_USE_MS = 60_000
/** Minimum interval between last-use updates of an inline entry; each rewrites and replicates the whole entry. */
const INLINE_USE_MS = 10 * 60_000

interface ReplicaDeps {
  readonly clock: Clock
  readonly table: EntryTable
  readonly cacheSet: Pick<LocalCacheSet, 'held'>
}

export class Replica implements AsyncDisposable {
  /** Fires when the change log grows. */
  readonly grown: ConditionVariable
  /** Why the last write of the index failed. */
  problem: string | undefined
  /** Called when entries of named caches were added or removed, or a write has failed. */
  onChange: () => void = () => undefined
  /** Whether the node is still loading entries from its bucket. `grown` fires when it is done. */
  isLoading: () => boolean = () => false
  readonly #deps: ReplicaDeps
  readonly #trimming = new Set<string>()
  /** Entries with an unwritten last-use time, by cache and key. */
  #uses = new Map<string, CacheEntry>()
  #usesTimer: Timer | undefined
  readonly #trimmed = new SerialQueue()

  constructor(deps: ReplicaDeps) {
    this.#deps = deps
    this.grown = new ConditionVariable(deps.clock)
  }

  async untilLoaded(limitMs: number): Promise<void> {
    await this.grown.until(() => !this.isLoading(), limitMs)
  }

  /** Returns the live entries with these keys or in these groups, and marks them as used. */
  find(cache: CatalogCache, { keys = [], groups = [] }: EntryQuery): CacheEntry[] {
    const grouped = groups.flatMap((group) => this.#deps.table.keysOf(cache.id, group))
    return [...keys, ...grouped].flatMap((key) => this.use(cache, key) ?? [])
  }

  use(cache: CatalogCache, key: Digest): CacheEntry | undefined {
    const { clock, table } = this.#deps
    const stored = table.find(cache.id, key)
    if (stored === undefined) return undefined
    const name = cache.id + key
    const nowWallMs = clock.wallMs()
    if (stored.inline && nowWallMs - stored.usedAtWallMs < INLINE_USE_MS) return stored
    const usedAtWallMs = Math.max(stored.usedAtWallMs, this.#uses.get(name)?.usedAtWallMs ?? 0)
    const entry = { ...stored, usedAtWallMs }
    if (!isCacheEntryLive(entry, cache, nowWallMs)) return undefined
    const isRecent = nowWallMs - usedAtWallMs < Math.min(BUSY_USE_MS, cache.ageMs / 4)
    if (isRecent && this.#uses.size >= USES_MAX / 2) return entry
    entry.usedAtWallMs = Math.max(usedAtWallMs, nowWallMs)
    this.#uses.set(name, entry)
    if (this.#uses.size >= USES_MAX) void this.#writeUses()
    else
      this.#usesTimer ??= clock.setTimer(
        Math.min(USES_MS, cache.ageMs / 4),
        () => void this.#writeUses(),
      )
    return entry
  }

  /** Writes the batched last-use times. Never rejects: a lost update only causes earlier eviction. */
  async #writeUses(): Promise<void> {
    const used = [...this.#uses.values()]
    this.#uses = new Map()
    this.#usesTimer?.cancel()
    this.#usesTimer = undefined
    if (used.length === 0) return
    await this.#write(used).catch(() => undefined)
    this.grown.ring()
  }

  /** Writes entries for values that are already in the blob store. Throws MESH0503. */
  put(
    cache: CatalogCache,
    values: readonly KeyedValue[],
    { writer, version }: Pick<CacheEntry, 'writer' | 'version'>,
  ): Promise<void> {
    const { clock, table } = this.#deps
    const usedAtWallMs = clock.wallMs()
    return this.merge(
      values.map((value) => {
        // A new write must win over the stored entry, even if that came from a node whose clock is ahead.
        const after = (table.find(cache.id, value.key)?.writtenAtWallMs ?? 0) + 1
        const writtenAtWallMs = Math.max(usedAtWallMs, after)
        return { ...value, cache: cache.id, writer, version, writtenAtWallMs, usedAtWallMs }
      }),
    )
  }

  /** Merges local or replicated entries, and evicts down to the quota. Throws MESH0503. */
  async merge(entries: readonly CacheEntry[]): Promise<void> {
    const { table, cacheSet } = this.#deps
    const { head } = table
    await this.#write(entries)
    if (table.head === head) return
    for (const id of new Set(entries.map(({ cache }) => cache))) {
      const cache = cacheSet.held.get(id)
      if (cache === undefined || table.usageOf(id).bytes <= cache.quotaBytes) continue
      if (isBuiltIn(cache)) this.#trimInBackground(cache)
      else await this.trim(cache)
    }
    this.grown.ring()
    if (entries.some(({ inline }) => inline === undefined)) this.onChange()
  }

  /** Evicts without blocking the write, so that a job that stores its result does not wait for it. */
  #trimInBackground(cache: CatalogCache): void {
    if (this.#trimming.has(cache.id)) return
    this.#trimming.add(cache.id)
    void this.trim(cache)
      .catch((error: unknown) => (this.problem = messageOf(error)))
      .finally(() => this.#trimming.delete(cache.id))
  }

  async #write(entries: readonly CacheEntry[]): Promise<void> {
    const { table, cacheSet } = this.#deps
    try {
      await table.merge(entries, cacheSet.held)
      this.problem = undefined
    } catch (error) {
      this.problem = messageOf(error)
      this.onChange()
      throw error
    }
  }

  /** Evicts entries that are expired or over the quota. Calls are serialized. */
  trim(cache: CatalogCache): Promise<void> {
    return this.#trimmed.run(async () => {
      await this.#writeUses()
      await this.#deps.table.trim(cache)
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#trimmed.settled()
    await this.#writeUses()
  }
}
