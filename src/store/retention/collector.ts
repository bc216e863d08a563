/**
 * Removes the blobs that `retentionOf` lets go. Eviction follows the index's order of last use, so it reads only as many
 * records as it removes or skips. Each blob is rechecked synchronously just before its removal.
 *
 * Callers must serialize all calls.
 */
import type { Logger } from 'pino'
import { diskBytesOf } from '../../base/blocks.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { BlobIndex } from '../blob-index.ts'
import type { StoreStats } from '../blob-store.ts'
import type { BlobFiles } from '../fs/blob-files.ts'
import type { BlobUse } from '../use-order.ts'
import { retentionOf, type RemovalPurpose, type RetentionClass } from './eviction-rule.ts'
import { GcTreeMarker } from './marks.ts'
import type { BlobMarks, NeededBlobs } from './needed-blobs.ts'
import type { RetainedRef } from './retained-entry.ts'
import type { SpacePlan } from './space-plan.ts'
import type { LastAccessClock } from './last-access-clock.ts'

/** Number of blobs removed per batch; small enough not to delay readers. */
const REMOVE_BATCH = 256
/** By default, `mesh gc` leaves the blobs that were used within this time. */
const RECENTLY_USED_MS = 60 * 60_000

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

interface Sweep {
  readonly batches: AsyncIterable<Iterable<BlobUse>> | Iterable<Iterable<BlobUse>>
  readonly reason: 'evicted' | 'moved' | 'dry-run'
  /** Returns undefined to end the sweep. */
  readonly purposeOf: (blob: BlobUse, removed: StoreStats) => RemovalPurpose | undefined
  /** Sees each verdict, and returns false to spare a blob that may go. */
  readonly onVerdict?: (blob: BlobUse, verdict: RetentionClass, removed: StoreStats) => boolean
  readonly bytesOf?: (digest: Digest) => number | undefined
  readonly onBatch?: (bytes: number) => Promise<void>
  readonly signal: AbortSignal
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
  readonly #gc: RemovalPurpose

  constructor(deps: CollectorDeps, recentMs = RECENTLY_USED_MS) {
    this.#deps = deps
    this.#gc = { kind: 'gc', recentMs }
  }

  async #sweep(marks: BlobMarks, sweep: Sweep): Promise<[StoreStats, unusedMs: number]> {
    const { index, files, accessClock } = this.#deps
    let [removed, unusedMs, isDone] = [NONE, 0, false]
    for await (const batch of sweep.batches) {
      sweep.signal.throwIfAborted()
      while (marks.isOutdated) await marks.update()
      const [before, nowMs] = [removed, accessClock.nowMs()]
      const digests: Digest[] = []
      for (const blob of batch) {
        const { digest, usedAtMs, sizeBytes } = blob
        const purpose = sweep.purposeOf(blob, removed)
        isDone = purpose === undefined
        if (purpose === undefined) break
        const verdict = retentionOf({ holder: marks.holderOf(digest), usedAtMs }, purpose, nowMs)
        if (sweep.onVerdict?.(blob, verdict, removed) === false || verdict !== 'idle') continue
        if (sweep.reason !== 'dry-run' && index.find(digest)?.usedAtMs !== usedAtMs) continue
        digests.push(digest)
        removed = withBlob(removed, sweep.bytesOf?.(digest) ?? diskBytesOf(sizeBytes))
        unusedMs = nowMs - usedAtMs
      }
      if (sweep.reason !== 'dry-run') await files.remove(digests, sweep.reason)
      if (digests.length > 0) await sweep.onBatch?.(removed.bytes - before.bytes)
      if (isDone) break
    }
    return [removed, unusedMs]
  }

  /** Returns the time for which the newest evicted blob had not been used; undefined if none was evicted. */
  async evictOldest(
    { evict, evictAnyAge }: Pick<SpacePlan, 'evict' | 'evictAnyAge'>,
    marks: BlobMarks,
    options: Pick<Sweep, 'onBatch' | 'signal'>,
  ): Promise<number | undefined> {
    const { log, index, files, accessClock } = this.#deps
    const [evicted, unusedMs] = await this.#sweep(marks, {
      ...options,
      // Later blobs may belong to a retained tree whose listings had not arrived when it was marked.
      batches: index.oldestFirst(REMOVE_BATCH, marks.atMs),
      reason: 'evicted',
      bytesOf: (digest) => files.bytesOf(digest),
      purposeOf({ usedAtMs }, removed) {
        const purpose = { kind: reaches(removed, evictAnyAge) ? 'headroom' : 'space' } as const
        // If a blob is too new to go, so are all after it.
        const verdict = retentionOf({ holder: undefined, usedAtMs }, purpose, accessClock.nowMs())
        return reaches(removed, evict) || verdict === 'recent' ? undefined : purpose
      },
      onVerdict({ digest, usedAtMs }, verdict) {
        // A protected blob moves to the end of the order, so that the next eviction does not read it again.
        const record = verdict === 'idle' ? undefined : index.find(digest)
        if (record?.usedAtMs === usedAtMs) files.use(digest, record)
        return true
      },
    })
    if (evicted.count === 0) return undefined
    const { count: evictedCount, bytes: evictedBytes } = evicted
    log.info({ evictedCount, evictedBytes, unusedMs: Math.round(unusedMs) }, 'garbage collected')
    return unusedMs
  }

  /** Classifies all blobs, and removes idle ones, least recently used first. */
  async collect(
    { freeBytes, isDryRun, optionalBytes }: CollectionOptions & Pick<SpacePlan, 'optionalBytes'>,
    signal: AbortSignal,
  ): Promise<CollectionResult> {
    const { index, needs } = this.#deps
    using marks = await needs.mark(signal)
    await marks.addOptional(optionalBytes)
    const classes = { pinned: NONE, leased: NONE, recent: NONE, idle: NONE }
    const [evicted] = await this.#sweep(marks, {
      batches: index.oldestFirst(REMOVE_BATCH, marks.atMs),
      reason: isDryRun === true ? 'dry-run' : 'evicted',
      purposeOf: () => this.#gc,
      onVerdict({ sizeBytes }, verdict, removed) {
        classes[verdict] = withBlob(classes[verdict], diskBytesOf(sizeBytes))
        return removed.bytes < freeBytes
      },
      signal,
    })
    const shortBytes = freeBytes === Infinity ? 0 : Math.max(0, freeBytes - evicted.bytes)
    return { evicted, classes, shortBytes }
  }

  /** Removes entries recursively: `evicted` ones that a cache no longer names, or ones that have `moved` to other nodes. */
  async drop(
    entries: readonly RetainedRef[],
    reason: 'evicted' | 'moved',
    signal: AbortSignal,
  ): Promise<StoreStats> {
    const { index, files, needs, accessClock } = this.#deps
    using marks = await needs.mark(signal)
    await marks.addOptional(Infinity)
    const digests: Digest[] = []
    const marker = new GcTreeMarker({
      read: (digest, bytesMax) => files.readQuietly(digest, bytesMax),
      admit: (digest) => digests.push(digest) > 0,
    })
    for (const entry of entries) await marker.mark(entry)
    function* batchAt(at: number): Generator<BlobUse> {
      for (const digest of digests.slice(at, at + REMOVE_BATCH)) {
        const record = index.find(digest)
        if (record !== undefined) yield { digest, ...record }
      }
    }
    const length = Math.ceil(digests.length / REMOVE_BATCH)
    const batches = Array.from({ length }, (_, at) => batchAt(at * REMOVE_BATCH))
    const purposeOf = (): RemovalPurpose =>
      reason === 'moved'
        ? { kind: 'moved' }
        : { kind: 'unused', newestSinceMs: accessClock.newestSinceMs }
    const [dropped] = await this.#sweep(marks, { batches, reason, purposeOf, signal })
    return dropped
  }
}
