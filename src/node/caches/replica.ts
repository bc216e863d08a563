/** Reads and writes this node's replica of the caches' index, and keeps each cache within its quota. */
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { Alarm } from '../../io/async/alarm.ts'
import { isLive } from '../../store/caches/entry-rules.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { CatalogCache } from '../../wire/cache-catalog.ts'
import type { CacheEntry, KeyedValue } from '../../wire/cache-messages.ts'
import type { BlobRef, Digest } from '../../wire/digest.ts'
import type { CatalogFollower } from './catalog-follower.ts'
import { inTime } from './in-time.ts'

/** Uses of entries are written together, after this time or at this number. A crash loses only these. */
const USES_MS = 10_000
const USES_MAX = 10_000

export interface ReplicaDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly table: EntryTable
  readonly store: Pick<FsBlobStore, 'missing' | 'isListed'>
  readonly catalog: Pick<CatalogFollower, 'current'>
  /** Fetches blobs from the other nodes with caches, or from the bucket. */
  readonly gather: (refs: readonly BlobRef[]) => Promise<unknown>
  /** Called when entries were added or removed. */
  readonly onChange: () => void
}

export class Replica implements AsyncDisposable {
  /** Rings when the change log has grown. */
  readonly grown: Alarm
  /** Why the last write of the index failed. */
  problem: string | undefined
  readonly #deps: ReplicaDeps
  /** Entries with the time of a use that is not written yet, by cache and key. */
  #uses = new Map<string, CacheEntry>()
  #usesTimer: Timer | undefined
  #trimmed: Promise<unknown> = Promise.resolve()

  constructor(deps: ReplicaDeps) {
    this.#deps = deps
    this.grown = new Alarm(deps.clock)
  }

  /**
   * The entries whose values are in the store afterwards. It counts as their use. With `isRead` the caller reads the
   * values next, which verifies them, so they are not verified here too.
   */
  async find(
    cache: CatalogCache,
    keys: readonly Digest[],
    { isRead }: { readonly isRead: boolean },
  ): Promise<(CacheEntry | undefined)[]> {
    const { clock, log, store, gather } = this.#deps
    const entries = keys.map((key) => this.#use(cache, key))
    const blobs = entries.flatMap((entry) => entry?.blob ?? [])
    let missing = isRead
      ? blobs.filter(({ digest }) => !store.isListed(digest))
      : await store.missing(blobs)
    if (missing.length === 0) return entries
    await inTime(clock, missing, gather(missing)).catch((error: unknown) =>
      log.debug({ reason: messageOf(error) }, 'values of a cache were not fetched'),
    )
    missing = await store.missing(missing)
    const lacking = new Set(missing.map(({ digest }) => digest))
    return entries.map((entry) => (entry && lacking.has(entry.blob.digest) ? undefined : entry))
  }

  #use(cache: CatalogCache, key: Digest): CacheEntry | undefined {
    const { clock, table } = this.#deps
    const stored = table.find(cache.id, key)
    if (stored === undefined) return undefined
    const name = cache.id + key
    const nowWallMs = clock.wallMs()
    const usedAtWallMs = Math.max(stored.usedAtWallMs, this.#uses.get(name)?.usedAtWallMs ?? 0)
    const entry = { ...stored, usedAtWallMs }
    if (!isLive(entry, cache, nowWallMs)) return undefined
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

  /** Never rejects: a use that is lost only lets an entry be evicted earlier. */
  async #writeUses(): Promise<void> {
    const used = [...this.#uses.values()]
    this.#uses = new Map()
    this.#usesTimer?.cancel()
    this.#usesTimer = undefined
    if (used.length === 0) return
    await this.#write(used).catch(() => undefined)
    this.grown.ring()
  }

  /** The values are in the store. Throws MESH0503. */
  put(cache: CatalogCache, values: readonly KeyedValue[], writer: string): Promise<void> {
    const { clock, table, catalog } = this.#deps
    const usedAtWallMs = clock.wallMs()
    const version = catalog.current?.version ?? 0
    return this.merge(
      values.map((value) => {
        // A write replaces what this node has, even if that came from a node whose clock is ahead.
        const after = (table.find(cache.id, value.key)?.writtenAtWallMs ?? 0) + 1
        const writtenAtWallMs = Math.max(usedAtWallMs, after)
        return { ...value, cache: cache.id, writer, version, writtenAtWallMs, usedAtWallMs }
      }),
    )
  }

  /** Adds entries of any origin, and evicts what they displace. Throws MESH0503. */
  async merge(entries: readonly CacheEntry[]): Promise<void> {
    const { table, catalog, onChange } = this.#deps
    const { head } = table
    await this.#write(entries)
    if (table.head === head) return
    for (const id of new Set(entries.map(({ cache }) => cache))) {
      const cache = catalog.current?.byId.get(id)
      if (cache !== undefined && table.usageOf(id).bytes > cache.quotaBytes) await this.trim(cache)
    }
    this.grown.ring()
    onChange()
  }

  async #write(entries: readonly CacheEntry[]): Promise<void> {
    const { table, catalog, onChange } = this.#deps
    try {
      await table.merge(entries, catalog.current?.byId ?? new Map())
      this.problem = undefined
    } catch (error) {
      this.problem = messageOf(error)
      onChange()
      throw error
    }
  }

  /** Evicts what has expired or is over the quota. One call runs at a time. */
  trim(cache: CatalogCache): Promise<void> {
    const trimming = this.#trimmed.then(async () => {
      await this.#writeUses()
      await this.#deps.table.trim(cache)
    })
    this.#trimmed = trimming.catch(() => undefined)
    return trimming
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#trimmed
    await this.#writeUses()
  }
}
