/** The function that decides about disk space. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { floorOf, planSpace, type SpaceFacts } from '../../../src/store/retention/space-plan.ts'

const [MIB, GIB] = [2 ** 20, 2 ** 30]
const NONE = { count: 0, bytes: 0 }
const IDLE = { limits: {}, needed: NONE, reservedBytes: 0, waitingBytes: [], buildBytes: 0 }
const RUNS = { numRuns: 2_000 }

/** A node whose blobs all have one size, on a disk of which other programs use any part. */
const anyNode = fc
  .record({
    size: fc.constantFrom(100, MIB, GIB),
    needed: fc.nat(1_000),
    cached: fc.nat(1_000),
    free: fc.nat(1_000),
    others: fc.nat(4_000),
    freeInodes: fc.nat(2_000),
    quota: fc.option(fc.integer({ min: 1, max: 3_000 }), { nil: undefined }),
    floor: fc.option(fc.nat(1_000), { nil: undefined }),
  })
  .map(({ size, needed, cached, free, others, freeInodes, quota, floor }) => {
    const blobs = (count: number) => ({ count, bytes: count * size })
    const without = (evicted: number): SpaceFacts => ({
      ...IDLE,
      limits: { quotaBytes: quota && quota * size, floorBytes: floor && floor * size },
      disk: {
        totalBytes: (needed + cached + free + others) * size,
        freeBytes: (free + evicted) * size,
        inodes: { total: 10_000, free: freeInodes + evicted },
      },
      stored: blobs(needed + cached - evicted),
      needed: blobs(needed),
    })
    const countOf = ({ count, bytes }: typeof NONE) => Math.max(count, Math.ceil(bytes / size))
    return { size, cached, without, countOf }
  })

function isWithin({ limits, disk, stored }: SpaceFacts, quotaShare: number): boolean {
  const floor = floorOf(limits, disk)
  return (
    stored.bytes <= (limits.quotaBytes ?? Infinity) * quotaShare &&
    disk.freeBytes >= floor.bytes &&
    (disk.inodes?.free ?? 0) >= floor.count
  )
}

test('space-plan: a node is full exactly if it would be so without any cached blob, and else one eviction suffices', async () => {
  await fc.assert(
    fc.property(anyNode, ({ cached, without, countOf }) => {
      const { shortage, evict, evictAnyAge } = planSpace(without(0))
      assert.equal(shortage === undefined, isWithin(without(cached), 0.9))
      assert(countOf(evictAnyAge) <= countOf(evict) && countOf(evict) <= cached)
      const after = without(countOf(evict))
      assert.deepEqual([planSpace(after).shortage, planSpace(after).evict], [shortage, NONE])
      if (shortage === undefined) assert(isWithin(after, 1))
    }),
    RUNS,
  )
})

test('space-plan: a waiting write gets its space, or evicts nothing', async () => {
  await fc.assert(
    fc.property(anyNode, fc.nat(2_000), ({ size, without, countOf }, count) => {
      const plan = planSpace({ ...without(0), waitingBytes: [count * size] })
      if (count * size > plan.writeBytesMax)
        return assert.deepEqual(plan.evict, planSpace(without(0)).evict)
      const { limits, disk, stored } = without(countOf(plan.evictAnyAge))
      assert(
        count * size <= Math.min(disk.freeBytes, (limits.quotaBytes ?? Infinity) - stored.bytes),
      )
    }),
    RUNS,
  )
})

test('space-plan: copies of old results cause no eviction', async () => {
  await fc.assert(
    fc.property(anyNode, ({ size, without }) => {
      const count = Math.floor(planSpace(without(0)).spareBytes / size)
      if (count > 0) assert.equal(planSpace(without(-count)).evict.bytes, 0)
    }),
    RUNS,
  )
})

test('space-plan: a disk just above its floor is no dead end', () => {
  const { shortage, evict } = planSpace({
    ...IDLE,
    disk: { totalBytes: 1_800 * MIB, freeBytes: 452 * MIB },
    stored: { count: 4_000, bytes: 1_298 * MIB },
  })
  assert.deepEqual([shortage, evict.bytes / MIB], [undefined, 258])
})

test('space-plan: one eviction does not grow with a large store', () => {
  for (const bytes of [1_000 * GIB, 100_000 * GIB]) {
    const disk = { totalBytes: 2 * bytes, freeBytes: 17 * GIB }
    const limits = { floorBytes: 10 * GIB }
    assert.equal(
      planSpace({ ...IDLE, limits, disk, stored: { count: 1, bytes } }).evict.bytes,
      9 * GIB,
    )
  }
})

test('space-plan: the default floor is the larger of 5% and 10 GiB, but at most a quarter of the disk', () => {
  const floor = (total: number, floorShare?: number) =>
    floorOf({ floorShare }, { totalBytes: total * GIB, freeBytes: 0 }).bytes / GIB
  assert.deepEqual([floor(1000), floor(100), floor(8), floor(1000, 0.2)], [50, 10, 2, 200])
})
