/** Event rates over a sliding window. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { EventRateMeter } from '../../src/base/rate.ts'

test('rate: averages over the last ten seconds, or over the elapsed time if shorter', () => {
  const rate = new EventRateMeter()
  assert.equal(rate.perSecond(5_000), 0)
  rate.add(100_000, 6)
  assert.equal(rate.perSecond(100_000), 6)
  assert.equal(rate.perSecond(102_000), 3)
  for (let second = 1; second < 20; second += 1) rate.add(100_000 + second * 1_000, 2)
  assert.equal(rate.perSecond(119_000), 2)
  assert.equal(rate.perSecond(124_000), 1)
  assert.equal(rate.perSecond(1_000_000), 0)
})
