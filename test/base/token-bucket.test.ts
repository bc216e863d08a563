/** Tests the token bucket rate limiter: bursts, steady rates and overspending. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { TokenBuckets } from '../../src/base/token-bucket.ts'

test('token-bucket: each key gets a burst and is then limited to the rate', () => {
  const buckets = new TokenBuckets({ perSecond: 10, burst: 3 })
  assert.deepEqual(
    [1, 2, 3, 4].map(() => buckets.take('a', 0)),
    [0, 0, 0, 100],
  )
  assert.equal(buckets.take('b', 0), 0)
  assert.equal(buckets.take('a', 50), 50)
  assert.equal(buckets.take('a', 100), 0)
  assert.equal(buckets.take('a', 100), 100)
  // Idle time accumulates no more than the burst.
  assert.deepEqual(
    [1, 2, 3, 4].map(() => buckets.take('a', 3600_000)),
    [0, 0, 0, 100],
  )
})

test('token-bucket: overspending creates a debt that delays later use', () => {
  const buckets = new TokenBuckets({ perSecond: 100, burst: 50 })
  assert.equal(buckets.waitMs('a', 0), 0)
  buckets.spend('a', 49, 0)
  assert.equal(buckets.waitMs('a', 0), 0)
  buckets.spend('a', 101, 0)
  assert.equal(buckets.waitMs('a', 0), 1010)
  assert.equal(buckets.waitMs('a', 1000), 10)
  assert.equal(buckets.waitMs('a', 1010), 0)
  buckets.spend('a', -1000, 1010)
  buckets.spend('a', 50, 1010)
  assert.equal(buckets.waitMs('a', 1010), 10, 'no more is given back than there was')
})

test('token-bucket: a caller that honours waitMs stays within burst plus rate', async () => {
  const step = fc.record({
    cost: fc.double({ min: 0, max: 300, noNaN: true }),
    laterMs: fc.nat(50),
  })
  await fc.assert(
    fc.property(fc.array(step, { minLength: 1, maxLength: 100 }), (steps) => {
      const buckets = new TokenBuckets({ perSecond: 200, burst: 100 })
      let nowMs = 0
      let had = 0
      for (const { cost, laterMs } of steps) {
        nowMs += laterMs + buckets.waitMs('a', nowMs + laterMs)
        // Check before spending, since the latest cost may overdraw the bucket.
        assert(had <= 100 + (nowMs / 1000) * 200 + 1e-6, `${had} after ${nowMs} ms`)
        buckets.spend('a', cost, nowMs)
        had += cost
      }
    }),
  )
})
