/**
 * Reads and writes one kind of built-in cache. A node writes its own cache, and reads that and the root's. Signatures are
 * verified on every read, since the disk is trusted no more than a peer.
 */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { CacheEntry, EntryQuery } from '../../wire/caches/cache-messages.ts'
import { EMPTY_DIGEST, sha256, type Digest } from '../../wire/core/digest.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { isCorruptionError } from '../open-level.ts'
import {
  isSignedBy,
  signedBytesOf,
  signEntries,
  type BuiltInCache,
  type BuiltInKind,
} from './built-in.ts'
import type { LocalCacheSet } from './local-cache-set.ts'
import type { EntryTable } from './entry-table.ts'
import type { Replica } from './replica.ts'

const VERIFIED_MAX = 16_384

/** Maximum number of entries that a count reads. */
const COUNTED_MAX = 100_000

export interface InlineValue {
  readonly key: Digest
  readonly group?: Digest
  readonly inline: Uint8Array<ArrayBuffer>
}
export type InlineEntry = CacheEntry & InlineValue
export type TimestampedCacheValue = InlineValue & { readonly writtenAtWallMs: number }

/** The other replicas of the root's caches. Neither method rejects. */
export interface RemoteReplicas {
  /** Queries other replicas; the entries are unverified. With `mayWait`, a newly started node waits for a replica. */
  find(cache: string, query: EntryQuery, how: { readonly mayWait: boolean }): Promise<CacheEntry[]>
  /** Waits for another replica to confirm the writes so far. Returns false if replicas exist and none did. */
  confirmWrites(): Promise<boolean>
}

export interface SignedEntriesDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly signer: Signer
  readonly table: EntryTable
  readonly replica: Replica
  readonly cacheSet: LocalCacheSet
  readonly keepers: RemoteReplicas
  readonly beforeWrite: () => Promise<void>
}

export class SignedEntries {
  /** Queries the old database; set only during a migration. */
  unmigrated: ((query: EntryQuery) => TimestampedCacheValue[]) | undefined
  readonly #deps: SignedEntriesDeps
  readonly #kind: BuiltInKind
  readonly #own: BuiltInCache
  readonly #isSound: (entry: InlineEntry) => boolean
  /** Digests of recently verified entries. Hashing is a hundred times cheaper than verifying. */
  readonly #verified = new BoundedMap<Digest, true>(VERIFIED_MAX)
  #writtenAtWallMs = 0

  /** `isSound` validates an entry's value after its signature is verified. */
  constructor(
    deps: SignedEntriesDeps,
    kind: BuiltInKind,
    isSound: (entry: InlineEntry) => boolean = () => true,
  ) {
    this.#deps = deps
    this.#kind = kind
    this.#own = deps.cacheSet.own[kind]
    this.#isSound = isSound
  }

  get count(): number {
    return this.#deps.table.usageOf(this.#own.id).entries
  }

  isOwn({ cache }: CacheEntry): boolean {
    return cache === this.#own.id
  }

  /** Returns verified entries, newest first, at most one per key and cache. */
  async find(query: EntryQuery, how = { mayWait: true }): Promise<InlineEntry[]> {
    const { cacheSet, keepers } = this.#deps
    const root = cacheSet.root?.[this.#kind]
    return this.findWith(query, root === undefined ? [] : await keepers.find(root.id, query, how))
  }

  /** Like `find`, but uses entries already received from another replica. */
  async findWith(query: EntryQuery, received: readonly CacheEntry[]): Promise<InlineEntry[]> {
    if (this.unmigrated !== undefined) await this.adopt(this.unmigrated(query))
    const found = new Map<string, InlineEntry>()
    for (const cache of new Set([this.#own, this.#deps.cacheSet.root?.[this.#kind] ?? this.#own]))
      for (const entry of [...this.#stored(cache, query), ...received]) {
        const name = entry.cache + entry.key
        const isLater = entry.writtenAtWallMs > (found.get(name)?.writtenAtWallMs ?? -1)
        if (entry.cache === cache.id && isLater && this.#verifies(entry, cache))
          found.set(name, entry)
      }
    return [...found.values()].toSorted((a, b) => b.writtenAtWallMs - a.writtenAtWallMs)
  }

  #stored(cache: BuiltInCache, query: EntryQuery): CacheEntry[] {
    const { cacheSet, replica } = this.#deps
    try {
      return cacheSet.held.has(cache.id) ? replica.find(cache, query) : []
    } catch (error) {
      this.#survive(error)
      return []
    }
  }

  #verifies(entry: CacheEntry, { signer }: BuiltInCache): entry is InlineEntry {
    if (!hasValue(entry)) return false
    const digest = sha256(signedBytesOf(entry))
    if (this.#verified.has(digest)) return true
    if (!isSignedBy(entry, signer) || !this.#isSound(entry)) {
      this.#deps.log.warn(
        { kind: this.#kind, key: entry.key },
        'cache entry does not verify and is ignored',
      )
      return false
    }
    this.#verified.set(digest, true)
    return true
  }

  /** Returns a timestamp that is after all past writes of this process, and before future ones. */
  nextWallMs(): number {
    this.#writtenAtWallMs = Math.max(this.#deps.clock.wallMs(), this.#writtenAtWallMs) + 1
    return this.#writtenAtWallMs
  }

  /** Writes to the node's own cache, and returns the entries that were replaced. Throws MESH0503. */
  async put(values: readonly InlineValue[]): Promise<InlineEntry[]> {
    const changed = new Map(values.map((value) => [value.key, value]))
    const replaced = new Map<Digest, InlineEntry>()
    for (const known of await this.find({ keys: [...changed.keys()] }, { mayWait: false })) {
      const value = changed.get(known.key)
      if (value === undefined || !this.isOwn(known)) continue
      if (Buffer.compare(known.inline, value.inline) === 0) changed.delete(known.key)
      else replaced.set(known.key, known)
    }
    const nowWallMs = Math.max(this.#deps.clock.wallMs(), this.#writtenAtWallMs)
    const written = await this.#write(
      [...changed.values()].map((value) => ({
        ...value,
        // Use a later timestamp than the replaced entry, which may be from a root whose clock is ahead.
        writtenAtWallMs: Math.max(nowWallMs, (replaced.get(value.key)?.writtenAtWallMs ?? 0) + 1),
      })),
    )
    for (const entry of written) this.#verified.set(sha256(signedBytesOf(entry)), true)
    return [...replaced.values()]
  }

  /** Adds the values whose keys have no entry. Throws MESH0503. */
  async adopt(values: readonly TimestampedCacheValue[]): Promise<void> {
    const { table } = this.#deps
    await this.#write(values.filter(({ key }) => table.find(this.#own.id, key) === undefined))
  }

  /** Writes the values whose keys have no entry as new as theirs. Throws MESH0503. */
  async supersede(values: readonly TimestampedCacheValue[]): Promise<void> {
    const stored = this.#stored(this.#own, { keys: values.map(({ key }) => key) })
    const times = new Map(stored.map(({ key, writtenAtWallMs }) => [key, writtenAtWallMs]))
    await this.#write(
      values.filter(({ key, writtenAtWallMs }) => (times.get(key) ?? -1) < writtenAtWallMs),
    )
  }

  async #write(values: readonly TimestampedCacheValue[]): Promise<CacheEntry[]> {
    const { signer, table, replica, beforeWrite } = this.#deps
    if (values.length === 0) return []
    await beforeWrite()
    const common = {
      cache: this.#own.id,
      blob: { digest: EMPTY_DIGEST, size: 0 },
      writer: '',
      version: table.session,
    }
    const entries = await signEntries(
      values.map((value) => ({ ...common, ...value, usedAtWallMs: value.writtenAtWallMs })),
      signer,
    )
    await replica.merge(entries).catch((error: unknown) => this.#survive(error))
    return entries
  }

  sync(): Promise<void> {
    return this.#deps.table.sync()
  }

  /** Yields the values of the node's own cache in batches, without verifying signatures. */
  async *unverifiedValues(): AsyncGenerator<Uint8Array[]> {
    for await (const some of this.#deps.table.entriesOf(this.#own.id))
      yield some.flatMap(({ inline }) => (inline === undefined ? [] : [inline]))
  }

  /** Counts matching entries of the node's own cache, without verifying signatures. In a large cache it is an estimate. */
  async countWhere(matches: (entry: InlineEntry) => boolean): Promise<number> {
    const { table } = this.#deps
    let [count, readCount] = [0, 0]
    for await (const some of table.entriesOf(this.#own.id)) {
      // Keys are hashes, so the first entries are a random sample.
      if (readCount >= COUNTED_MAX)
        return Math.round((count * table.usageOf(this.#own.id).entries) / readCount)
      count += some.filter(hasValue).filter(matches).length
      readCount += some.length
    }
    return count
  }

  /** Logs index corruption instead of failing the build: lookups miss, and the next start recreates the index. */
  #survive(error: unknown): void {
    if (!isCorruptionError(error)) throw error
    this.#deps.log.error({ err: error }, 'the index of the caches is damaged')
  }
}

const hasValue = (entry: CacheEntry): entry is InlineEntry => entry.inline !== undefined
