/**
 * Plans garbage collection. Pure.
 *
 * A pass over the index sums blob sizes by class and by time of last use. From this histogram the plan derives a cutoff
 * time, which a second pass applies, so blobs are never sorted or held in memory.
 */

/** Reason for keeping a blob, strongest first; `idle` blobs can always be evicted. */
export type RetentionClass = 'pinned' | 'leased' | 'recent' | 'idle'

/** Blobs used within this time may still be in use and are never evicted. Exceeds the last-use granularity. */
export const EVICTION_GRACE_MS = 2 * 60_000
/** Blobs used within this time are evicted only when the disk is low on space. */
export const RECENTLY_USED_MS = 60 * 60_000

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS

export interface BlobTotals {
  readonly count: number
  readonly bytes: number
}

export interface GcRules {
  /** Current time, on the clock that timestamps blob uses. */
  readonly nowMs: number
  readonly recentMs: number
  /** Whether recent blobs may be evicted too, because the disk is full. */
  readonly takesRecent: boolean
}

export interface BlobRetention {
  readonly isPinned: boolean
  readonly isLeased: boolean
  readonly usedAtMs: number
}

export function retentionClassOf(
  { isPinned, isLeased, usedAtMs }: BlobRetention,
  rules: GcRules,
): RetentionClass {
  if (isPinned) return 'pinned'
  if (isLeased) return 'leased'
  return rules.nowMs - usedAtMs < Math.max(rules.recentMs, EVICTION_GRACE_MS) ? 'recent' : 'idle'
}

export function isEvictable(blobClass: RetentionClass, usedAtMs: number, rules: GcRules): boolean {
  if (blobClass === 'idle') return true
  return blobClass === 'recent' && rules.takesRecent && rules.nowMs - usedAtMs >= EVICTION_GRACE_MS
}

/** Rounds a last-use time down to the minute, or to the hour after a day. Order within a bucket is arbitrary. */
export function roundLastUseTime(usedAtMs: number, nowMs: number): number {
  const stepMs = nowMs - usedAtMs < DAY_MS ? MINUTE_MS : HOUR_MS
  return Math.floor(usedAtMs / stepMs) * stepMs
}

/** Blob totals by retention class and by time of last use. */
export class GcHistogram {
  readonly amounts: Record<RetentionClass, BlobTotals> = {
    pinned: NONE,
    leased: NONE,
    recent: NONE,
    idle: NONE,
  }
  /** Totals of evictable blobs, by rounded time of last use. */
  readonly ages = new Map<number, BlobTotals>()
  readonly rules: GcRules

  constructor(rules: GcRules) {
    this.rules = rules
  }

  add(blobClass: RetentionClass, sizeBytes: number, usedAtMs: number): void {
    const blob = { count: 1, bytes: sizeBytes }
    this.amounts[blobClass] = plus(this.amounts[blobClass], blob)
    if (!isEvictable(blobClass, usedAtMs, this.rules)) return
    const bucket = roundLastUseTime(usedAtMs, this.rules.nowMs)
    this.ages.set(bucket, plus(this.ages.get(bucket) ?? NONE, blob))
  }
}

export interface GcPlan {
  readonly rules: GcRules
  /** Totals of the blobs to evict. The count is an estimate if only part of a histogram bucket is evicted. */
  readonly evict: BlobTotals
  /** Cutoff time: all evictable blobs last used before it are evicted. */
  readonly allBeforeMs: number
  /** Bytes to evict from the histogram bucket at the cutoff time. */
  readonly partBytes: number
  readonly classes: Readonly<Record<RetentionClass, BlobTotals>>
  /** Requested bytes that cannot be freed. */
  readonly shortBytes: number
}

/** Plans the smallest LRU eviction that frees `freeBytes`, which may be Infinity. */
export function planGc({ ages, amounts, rules }: GcHistogram, freeBytes: number): GcPlan {
  let evict = NONE
  for (const [bucketMs, amount] of [...ages].toSorted(([a], [b]) => a - b)) {
    const partBytes = freeBytes - evict.bytes
    if (partBytes <= amount.bytes) {
      const part = partOf(amount, partBytes)
      evict = plus(evict, part)
      return { rules, evict, allBeforeMs: bucketMs, partBytes, classes: amounts, shortBytes: 0 }
    }
    evict = plus(evict, amount)
  }
  const shortBytes = freeBytes === Infinity ? 0 : Math.max(0, freeBytes - evict.bytes)
  return { rules, evict, allBeforeMs: Infinity, partBytes: 0, classes: amounts, shortBytes }
}

const NONE: BlobTotals = { count: 0, bytes: 0 }
const plus = (a: BlobTotals, b: BlobTotals): BlobTotals => ({
  count: a.count + b.count,
  bytes: a.bytes + b.bytes,
})

function partOf({ count, bytes }: BlobTotals, partBytes: number): BlobTotals {
  if (partBytes <= 0) return NONE
  return { count: Math.ceil((count * partBytes) / bytes), bytes: partBytes }
}
