/** Tests the garbage collection plan against a simple LRU model. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import fc from 'fast-check'
import {
  roundLastUseTime,
  EVICTION_GRACE_MS,
  retentionClassOf,
  isEvictable,
  planGc,
  RECENTLY_USED_MS,
  GcHistogram,
  type GcPlan,
  type GcRules,
} from '../../../src/store/retention/gc-plan.ts'

const DAY_MS = 24 * 60 * 60_000
const nowMs = 1_700_000_000_000

interface Blob {
  readonly sizeBytes: number
  readonly ageMs: number
  readonly isPinned: boolean
  readonly isLeased: boolean
}

const rulesOf = (takesRecent: boolean): GcRules => ({
  nowMs,
  recentMs: RECENTLY_USED_MS,
  takesRecent,
})
const usedAt = ({ ageMs }: Blob): number => nowMs - ageMs

function planOf(blobs: readonly Blob[], freeBytes: number, takesRecent: boolean): GcPlan {
  const histogram = new GcHistogram(rulesOf(takesRecent))
  for (const blob of blobs)
    histogram.add(
      retentionClassOf({ ...blob, usedAtMs: usedAt(blob) }, histogram.rules),
      blob.sizeBytes,
      usedAt(blob),
    )
  return planGc(histogram, freeBytes)
}

/** Returns the blobs that the sweep pass would remove, in scan order. */
function removed(blobs: readonly Blob[], plan: GcPlan): Blob[] {
  let partBytes = plan.partBytes
  return blobs.filter((blob) => {
    const bucketMs = roundLastUseTime(usedAt(blob), nowMs)
    const blobClass = retentionClassOf({ ...blob, usedAtMs: usedAt(blob) }, plan.rules)
    if (!isEvictable(blobClass, usedAt(blob), plan.rules)) return false
    if (bucketMs > plan.allBeforeMs || (bucketMs === plan.allBeforeMs && partBytes <= 0))
      return false
    if (bucketMs === plan.allBeforeMs) partBytes -= blob.sizeBytes
    return true
  })
}

const bytes = (blobs: readonly Blob[]): number =>
  blobs.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0)

const blob = fc.record({
  sizeBytes: fc.nat({ max: 1000 }),
  ageMs: fc.oneof(fc.nat({ max: 3 * 60 * 60_000 }), fc.nat({ max: 400 * DAY_MS })),
  isPinned: fc.boolean(),
  isLeased: fc.boolean(),
})

test('gc-plan: frees the requested bytes if possible, oldest first, and never evicts protected blobs', () => {
  fc.assert(
    fc.property(
      fc.array(blob, { maxLength: 60 }),
      fc.nat({ max: 30_000 }),
      fc.boolean(),
      (blobs, freeBytes, takesRecent) => {
        const plan = planOf(blobs, freeBytes, takesRecent)
        const gone = removed(blobs, plan)
        const may = blobs.filter(
          (one) =>
            !one.isPinned &&
            !one.isLeased &&
            one.ageMs >= (takesRecent ? EVICTION_GRACE_MS : RECENTLY_USED_MS),
        )
        assert(gone.every((one) => may.includes(one)))
        // Either enough bytes are freed, or all candidates are evicted and the shortfall is reported.
        assert.equal(plan.shortBytes, Math.max(0, freeBytes - bytes(may)))
        assert(bytes(gone) >= freeBytes - plan.shortBytes)
        if (plan.shortBytes > 0) assert.equal(gone.length, may.length)
        // The excess is at most the size of one evicted blob.
        if (freeBytes > 0 && gone.length > 0 && plan.shortBytes === 0)
          assert(bytes(gone) - freeBytes <= Math.max(...gone.map(({ sizeBytes }) => sizeBytes)))
        // No surviving candidate is in an older time bucket than an evicted blob.
        const youngest = Math.max(...gone.map((one) => roundLastUseTime(usedAt(one), nowMs)))
        for (const one of may)
          if (!gone.includes(one)) assert(roundLastUseTime(usedAt(one), nowMs) >= youngest)
      },
    ),
  )
})

test('gc-plan: every blob is in one retention class, and the classes add up to the total', () => {
  fc.assert(
    fc.property(fc.array(blob, { maxLength: 60 }), (blobs) => {
      const { classes } = planOf(blobs, 0, false)
      const amounts = Object.values(classes)
      assert.equal(
        amounts.reduce((sum, { count }) => sum + count, 0),
        blobs.length,
      )
      assert.equal(
        amounts.reduce((sum, amount) => sum + amount.bytes, 0),
        bytes(blobs),
      )
      assert.equal(classes.pinned.count, blobs.filter(({ isPinned }) => isPinned).length)
    }),
  )
})

test('gc-plan: an unlimited target evicts every evictable blob', () => {
  const ages = [0, EVICTION_GRACE_MS, RECENTLY_USED_MS, RECENTLY_USED_MS + 1, 400 * DAY_MS]
  const blobs = ages.map((ageMs) => ({ sizeBytes: 0, ageMs, isPinned: false, isLeased: false }))
  assert.equal(removed(blobs, planOf(blobs, Infinity, false)).length, 3)
  assert.equal(removed(blobs, planOf(blobs, Infinity, true)).length, 4)
  assert.equal(removed(blobs, planOf(blobs, 0, true)).length, 0)
  assert.equal(planOf(blobs, Infinity, true).shortBytes, 0)
})

test('gc-plan: a blob with a future access time counts as recently used', () => {
  const future = { sizeBytes: 1, ageMs: -DAY_MS, isPinned: false, isLeased: false }
  const plan = planOf([future], Infinity, true)
  assert.deepEqual([plan.classes.recent.count, plan.evict.count], [1, 0])
})
