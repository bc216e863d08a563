/**
 * Connects the index of the named caches to the bucket, like one more replica: it saves the change log, and merges the
 * entries of each pack. Values stay in the bucket until a client asks for them.
 */
import type { BucketWriter } from '../../store/bucket/bucket-writer.ts'
import { blobsReferencedBy, type ReferencedBlob } from '../../store/caches/built-in.ts'
import { CACHE_ITEMS_MAX, type CacheEntry } from '../../wire/caches/cache-messages.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { CacheReplica } from '../caches/open-replica.ts'
import type { OpenBucket } from './open-bucket.ts'

/** An entry's last-use time is saved again after this long, or after `USE_SHARE` of the cache's maximum age if sooner. */
const USE_MS = 3600_000
const USE_SHARE = 1 / 8
/** Maximum number of recent index changes that are searched for outputs, unless all are asked for. */
const SEARCHED_ENTRIES_MAX = 50_000
const MERGED = 'bucket merged'

interface CacheSaverDeps extends Pick<OpenBucket, 'index' | 'objects'> {
  readonly writer: BucketWriter
  readonly isAtHand: (ref: BlobRef) => boolean
  /** Returns the cache's maximum entry age, or undefined if the cache does not exist. */
  readonly ageMsOf: (cache: string) => number | undefined
}

export class CacheSaver {
  readonly #deps: CacheSaverDeps
  /** Key of the stored change log position. It includes the URL, so switching buckets saves everything again. */
  readonly #saved: string

  constructor(deps: CacheSaverDeps) {
    this.#deps = deps
    this.#saved = `saved ${Buffer.from(deps.objects.url).toString('latin1')}`
  }

  isBehind({ table }: CacheReplica): boolean {
    return table.head > table.markOf(this.#saved)
  }

  /** Saves the change log again from its start, after the bucket has lost packs. Surviving entries are skipped. */
  rewind({ table }: CacheReplica): Promise<void> {
    return table.setMark(this.#saved, 0)
  }

  /**
   * Yields the outputs and logs of cached results, and the indexed Nix paths. Uses the local index, since the root may
   * be offline or have forgotten the jobs.
   */
  async *outputsOf(
    { table }: CacheReplica,
    scope: 'recent' | 'all',
  ): AsyncGenerator<ReferencedBlob[]> {
    const count = (await table.caches()).reduce((sum, id) => sum + table.usageOf(id).entries, 0)
    const isCut = scope === 'recent' && count > SEARCHED_ENTRIES_MAX
    for (let after = isCut ? table.head - SEARCHED_ENTRIES_MAX : 0, hasMore = true; hasMore;) {
      const changes = await table.changes(after, CACHE_ITEMS_MAX)
      yield changes.entries.flatMap((entry) => (entry.inline ? blobsReferencedBy(entry).blobs : []))
      ;({ upTo: after, hasMore } = changes)
    }
  }

  async restore({ table, replica }: CacheReplica, signal: AbortSignal): Promise<void> {
    for (;;) {
      signal.throwIfAborted()
      const next = await this.#deps.index.entriesAfter(table.markOf(MERGED))
      if (next === undefined) return
      if (next.entries.length > 0) await replica.merge(next.entries)
      await table.setMark(MERGED, next.upTo)
    }
  }

  /** Saves one batch of changes. Returns true if there are more. */
  async save({ table, fromPeers }: CacheReplica, signal: AbortSignal): Promise<boolean> {
    const { index, writer, isAtHand, ageMsOf } = this.#deps
    const changes = await table.changes(table.markOf(this.#saved), CACHE_ITEMS_MAX)
    const isLasting = writer.lasting()
    const isSaved = (entry: CacheEntry): boolean => {
      const saved = index.findEntry(entry)
      const useMs = Math.min(USE_MS, (ageMsOf(entry.cache) ?? 0) * USE_SHARE)
      return (
        saved?.writtenAtWallMs === entry.writtenAtWallMs &&
        entry.usedAtWallMs - saved.usedAtWallMs < useMs &&
        isLasting(saved.pack)
      )
    }
    const entries = changes.entries.filter(({ cache }) => ageMsOf(cache) !== undefined)
    const values = entries.map(({ blob }) => blob)
    await fromPeers(values.filter((blob) => blob.size > 0 && !isAtHand(blob)))
    await writer.save(
      values,
      entries.filter((entry) => !isSaved(entry)),
      signal,
    )
    await table.setMark(this.#saved, changes.upTo)
    return changes.hasMore
  }
}
