/**
 * Garbage collection in two passes over the index: plan, then evict.
 *
 * Pinned and leased trees are marked first, and new pins and leases before each batch. Each blob is rechecked
 * synchronously just before removal. Scans yield to the event loop every 1,000 blobs.
 */
import type { Logger } from 'pino'
import type { Digest } from '../../wire/core/digest.ts'
import type { BlobIndex } from '../blob-index.ts'
import type { BlobRecord } from '../blob-record.ts'
import {
  roundLastUseTime,
  EVICTION_GRACE_MS,
  retentionClassOf,
  isEvictable,
  planGc,
  GcHistogram,
  type BlobTotals,
  type RetentionClass,
  type GcPlan,
  type GcRules,
} from './gc-plan.ts'
import type { RetainedEntry } from './retained-entry.ts'
import type { BlobLeases } from './leases.ts'
import { GcTreeMarker, type ReadListing } from './marks.ts'
import type { Pins } from './pins.ts'

/** Number of blobs evicted per batch; small enough not to delay readers. */
const EVICT_BATCH = 256

export interface CollectionOptions {
  readonly freeBytes: number
  readonly takesRecent: boolean
  readonly isDryRun?: boolean
}

export interface CollectionResult extends GcPlan {
  readonly evicted: BlobTotals
}

export type RetainedRef = Pick<RetainedEntry, 'digest' | 'kind'>
export type DropReason = 'evicted' | 'moved' | 'displaced'

interface Marking {
  readonly pinned: GcTreeMarker
  readonly leased: GcTreeMarker
}

export interface BlobGarbageCollectorDeps {
  readonly log: Logger
  readonly index: BlobIndex
  readonly pins: Pins
  readonly leases: BlobLeases
  readonly useTimeMs: () => number
  readonly read: ReadListing
  /** Removes blobs; they leave the index synchronously. */
  readonly remove: (digests: readonly Digest[], reason: 'evicted' | 'moved') => Promise<void>
}

export class BlobGarbageCollector {
  readonly #deps: BlobGarbageCollectorDeps
  readonly #recentMs: number
  #marking: Marking | undefined
  /** Pins and leases added during the collection that are not yet marked. */
  #added: { readonly entry: RetainedEntry; readonly as: 'pinned' | 'leased' }[] = []

  constructor(deps: BlobGarbageCollectorDeps, options: { readonly recentMs: number }) {
    this.#deps = deps
    this.#recentMs = options.recentMs
  }

  /** Protects a new pin or lease from a running collection. Must be called for each one. */
  added(as: 'pinned' | 'leased', entry: RetainedEntry): void {
    if (this.#marking !== undefined) this.#added.push({ entry, as })
  }

  /** Runs one garbage collection. Callers must serialize calls. */
  async collect(request: CollectionOptions, signal: AbortSignal): Promise<CollectionResult> {
    const { index, log, useTimeMs } = this.#deps
    const rules = { nowMs: useTimeMs(), recentMs: this.#recentMs, takesRecent: request.takesRecent }
    const marking = await this.#mark()
    try {
      const histogram = new GcHistogram(rules)
      for await (const batch of index.scan()) {
        signal.throwIfAborted()
        for (const [digest, record] of batch)
          histogram.add(this.#classOf(digest, record, rules), record.sizeBytes, record.usedAtMs)
      }
      const plan = planGc(histogram, request.freeBytes)
      const evicted =
        request.isDryRun === true || plan.evict.count === 0
          ? { count: 0, bytes: 0 }
          : await this.#evict(plan, signal)
      log[request.isDryRun === true ? 'debug' : 'info'](
        {
          evictedCount: evicted.count,
          evictedBytes: evicted.bytes,
          shortBytes: plan.shortBytes,
          markedCount: marking.pinned.marks.count + marking.leased.marks.count,
        },
        'garbage collected',
      )
      return { ...plan, evicted }
    } finally {
      this.#marking = undefined
      this.#added = []
    }
  }

  /**
   * Removes entries recursively, except pinned or leased blobs. Reason `evicted` also spares just-used blobs, unlike
   * `displaced`; `moved` means that other nodes now store them. Callers must serialize calls.
   */
  async drop(
    entries: readonly RetainedRef[],
    reason: DropReason,
    signal: AbortSignal,
  ): Promise<BlobTotals> {
    const { index, read, remove, useTimeMs } = this.#deps
    const marking = await this.#mark()
    try {
      const candidates: Digest[] = []
      const marker = new GcTreeMarker({ read, onMark: (digest) => void candidates.push(digest) })
      for (const entry of entries) await marker.mark(entry)
      let dropped: BlobTotals = { count: 0, bytes: 0 }
      for (let at = 0; at < candidates.length; at += EVICT_BATCH) {
        signal.throwIfAborted()
        await this.#markAdded()
        const removed: Digest[] = []
        for (const digest of candidates.slice(at, at + EVICT_BATCH)) {
          const record = index.find(digest)
          if (record === undefined) continue
          if (marking.pinned.marks.has(digest) || marking.leased.marks.has(digest)) continue
          if (reason === 'evicted' && useTimeMs() - record.usedAtMs < EVICTION_GRACE_MS) continue
          removed.push(digest)
          dropped = { count: dropped.count + 1, bytes: dropped.bytes + record.sizeBytes }
        }
        await remove(removed, reason === 'moved' ? reason : 'evicted')
      }
      return dropped
    } finally {
      this.#marking = undefined
      this.#added = []
    }
  }

  async #mark(): Promise<Marking> {
    const { pins, leases, read } = this.#deps
    const marking = { pinned: new GcTreeMarker({ read }), leased: new GcTreeMarker({ read }) }
    this.#marking = marking
    for (const pin of pins.list()) await marking.pinned.mark(pin)
    // Entries added during the walk are queued in `#added`.
    for (const entry of leases.entries()) await marking.leased.mark(entry)
    return marking
  }

  async #evict(
    { rules, allBeforeMs, partBytes }: GcPlan,
    signal: AbortSignal,
  ): Promise<BlobTotals> {
    let evicted: BlobTotals = { count: 0, bytes: 0 }
    let partLeftBytes = partBytes
    const removeBatch = async (candidates: readonly Digest[]): Promise<void> => {
      await this.#markAdded()
      const removed: Digest[] = []
      let { count, bytes } = evicted
      for (const digest of candidates) {
        const record = this.#deps.index.find(digest)
        if (record === undefined) continue
        const now = { ...rules, nowMs: this.#deps.useTimeMs() }
        if (!isEvictable(this.#classOf(digest, record, now), record.usedAtMs, now)) continue
        removed.push(digest)
        count++
        bytes += record.sizeBytes
      }
      evicted = { count, bytes }
      await this.#deps.remove(removed, 'evicted')
    }
    let candidates: Digest[] = []
    for await (const batch of this.#deps.index.scan()) {
      signal.throwIfAborted()
      for (const [digest, record] of batch) {
        const bucketMs = roundLastUseTime(record.usedAtMs, rules.nowMs)
        if (bucketMs > allBeforeMs || (bucketMs === allBeforeMs && partLeftBytes <= 0)) continue
        if (!isEvictable(this.#classOf(digest, record, rules), record.usedAtMs, rules)) continue
        if (bucketMs === allBeforeMs) partLeftBytes -= record.sizeBytes
        candidates.push(digest)
        if (candidates.length < EVICT_BATCH) continue
        await removeBatch(candidates)
        candidates = []
      }
    }
    await removeBatch(candidates)
    return evicted
  }

  #classOf(digest: Digest, { usedAtMs }: BlobRecord, rules: GcRules): RetentionClass {
    return retentionClassOf(
      {
        isPinned: this.#marking?.pinned.marks.has(digest) ?? true,
        isLeased: this.#marking?.leased.marks.has(digest) ?? true,
        usedAtMs,
      },
      rules,
    )
  }

  async #markAdded(): Promise<void> {
    // Loop, since more entries may be added during the walk.
    while (this.#marking !== undefined && this.#added.length > 0)
      for (const { entry, as } of this.#added.splice(0)) await this.#marking[as].mark(entry)
  }
}
