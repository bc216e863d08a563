/**
 * Removes blobs that no pin or retainer protects. Eviction follows the index's order of last use, so it reads only as many
 * records as it removes or skips. Each blob is rechecked synchronously just before its removal.
 *
 * Callers must serialize all calls.
 */
import type { Logger } from 'pino'
import type { Digest } from '../../wire/core/digest.ts'
import type { BlobIndex } from '../blob-index.ts'
import type { StoreStats } from '../blob-store.ts'
import type { BlobFiles } from '../fs/blob-files.ts'
import { GcTreeMarker } from './marks.ts'
import type { BlobMarks, NeededBlobs } from './needed-blobs.ts'
import type { RetainedRef } from './retained-entry.ts'
import type { SpacePlan } from './space-plan.ts'
import type { LastAccessClock } from './last-access-clock.ts'
import type { BlobHolder } from '../../wire/blobs/blob-holder.ts'

/** Number of blobs removed per batch; small enough not to delay readers. */
const REMOVE_BATCH = 256
/** By default, `mesh gc` leaves the blobs that were used within this time. */
const RECENTLY_USED_MS = 60 * 60_000

/** Why `mesh gc` leaves a blob, strongest reason first; it removes the `idle` ones. `leased` means that it has a retainer. */
export type RetentionClass = 'pinned' | 'leased' | 'recent' | 'idle'

export interface CollectionOptions {
  readonly freeBytes: number
  readonly isDryRun?: boolean
}

export interface CollectionResult {
  /** The blobs that were removed, or would be in a dry run. */
  readonly evicted: StoreStats
  readonly classes: Readonly<Record<RetentionClass, StoreStats>>
  /** Requested bytes that cannot be freed. */
  readonly shortBytes: number
}

interface CollectorDeps {
  readonly log: Logger
  readonly index: Pick<BlobIndex, 'find' | 'oldestFirst'>
  readonly files: Pick<BlobFiles, 'use' | 'bytesOf' | 'readQuietly' | 'remove'>
  readonly needs: NeededBlobs
  readonly accessClock: LastAccessClock
}

const NONE: StoreStats = { count: 0, bytes: 0 }
const withBlob = ({ count, bytes }: StoreStats, sizeBytes: number): StoreStats => ({
  count: count + 1,
  bytes: bytes + sizeBytes,
})
const reaches = (amount: StoreStats, goal: StoreStats): boolean =>
  amount.count >= goal.count && amount.bytes >= goal.bytes

export class BlobGarbageCollector {
  readonly #deps: CollectorDeps
  readonly #recentMs: number

  constructor(deps: CollectorDeps, recentMs = RECENTLY_USED_MS) {
    this.#deps = deps
    this.#recentMs = recentMs
  }

  /** Returns the time for which the newest evicted blob had not been used; undefined if none was evicted. */
  async evictOldest(
    { evict, evictAnyAge }: Pick<SpacePlan, 'evict' | 'evictAnyAge'>,
    marks: BlobMarks,
    options: { readonly onBatch: (bytes: number) => Promise<void>; readonly signal: AbortSignal },
  ): Promise<number | undefined> {
    const { log, index, files, accessClock } = this.#deps
    let evicted = NONE
    let unusedMs: number | undefined
    let isDone = false
    // Later blobs may belong to a retained tree whose listings had not arrived when it was marked.
    for await (const batch of index.oldestFirst(REMOVE_BATCH, marks.atMs)) {
      options.signal.throwIfAborted()
      while (marks.isOutdated) await marks.update()
      const before = evicted
      const digests: Digest[] = []
      for (const { digest, usedAtMs } of batch) {
        const record = index.find(digest)
        if (record?.usedAtMs !== usedAtMs) continue
        isDone = reaches(evicted, accessClock.wasJustUsed(usedAtMs) ? evictAnyAge : evict)
        if (isDone) break
        // A protected blob moves to the end of the order, so that the next eviction does not read it again.
        if (marks.classOf(digest) !== undefined) files.use(digest, record)
        else {
          digests.push(digest)
          evicted = withBlob(evicted, files.bytesOf(digest) ?? 0)
          unusedMs = accessClock.nowMs() - usedAtMs
        }
      }
      await files.remove(digests, 'evicted')
      if (digests.length > 0) await options.onBatch(evicted.bytes - before.bytes)
      if (isDone) break
    }
    if (unusedMs !== undefined)
      log.info(
        {
          evictedCount: evicted.count,
          evictedBytes: evicted.bytes,
          unusedMs: Math.round(unusedMs),
        },
        'garbage collected',
      )
    return unusedMs
  }

  countByHolder(
    optionalBytes: number,
    signal: AbortSignal,
  ): Promise<Partial<Record<BlobHolder, StoreStats>>> {
    return this.#deps.needs.countByHolder(optionalBytes, signal)
  }

  /** Classifies all blobs, and removes idle ones, least recently used first. */
  async collect(
    {
      freeBytes,
      isDryRun = false,
      optionalBytes,
    }: CollectionOptions & Pick<SpacePlan, 'optionalBytes'>,
    signal: AbortSignal,
  ): Promise<CollectionResult> {
    const { index, files, needs } = this.#deps
    using marks = await needs.mark(signal)
    await marks.addOptional(optionalBytes)
    const classes = { pinned: NONE, leased: NONE, recent: NONE, idle: NONE }
    let evicted = NONE
    for await (const batch of index.oldestFirst(REMOVE_BATCH, marks.atMs)) {
      signal.throwIfAborted()
      while (marks.isOutdated) await marks.update()
      const digests: Digest[] = []
      for (const { digest, usedAtMs, sizeBytes } of batch) {
        const name =
          marks.classOf(digest) ?? (marks.atMs - usedAtMs < this.#recentMs ? 'recent' : 'idle')
        classes[name] = withBlob(classes[name], sizeBytes)
        if (name !== 'idle' || evicted.bytes >= freeBytes) continue
        if (!isDryRun && index.find(digest)?.usedAtMs !== usedAtMs) continue
        digests.push(digest)
        evicted = withBlob(evicted, sizeBytes)
      }
      if (!isDryRun) await files.remove(digests, 'evicted')
    }
    const shortBytes = freeBytes === Infinity ? 0 : Math.max(0, freeBytes - evicted.bytes)
    return { evicted, classes, shortBytes }
  }

  /**
   * Removes entries recursively, except pinned or retained blobs. The reason `evicted` also spares the newest blobs,
   * which may be about to get a retainer; `moved` means that other nodes now store them.
   */
  async drop(
    entries: readonly RetainedRef[],
    reason: 'evicted' | 'moved',
    signal: AbortSignal,
  ): Promise<StoreStats> {
    const { index, files, needs, accessClock } = this.#deps
    using marks = await needs.mark(signal)
    await marks.addOptional(Infinity)
    const candidates: Digest[] = []
    const marker = new GcTreeMarker({
      read: (digest, bytesMax) => files.readQuietly(digest, bytesMax),
      admit: (digest) => candidates.push(digest) > 0,
    })
    for (const entry of entries) await marker.mark(entry)
    let dropped = NONE
    for (let at = 0; at < candidates.length; at += REMOVE_BATCH) {
      signal.throwIfAborted()
      while (marks.isOutdated) await marks.update()
      const digests: Digest[] = []
      for (const digest of candidates.slice(at, at + REMOVE_BATCH)) {
        const record = index.find(digest)
        if (record === undefined || marks.classOf(digest) !== undefined) continue
        if (reason === 'evicted' && accessClock.isAmongNewest(record.usedAtMs)) continue
        digests.push(digest)
        dropped = withBlob(dropped, record.sizeBytes)
      }
      await files.remove(digests, reason)
    }
    return dropped
  }
}
