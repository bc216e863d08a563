/** The eviction order and the bound of `WeightedCache`. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { WeightedCache } from '../../src/base/weighted-cache.ts'

test('a weighted cache evicts the least recently used values, and no more than it must', () => {
  const cache = new WeightedCache<string, number>(10)
  const values = (): unknown[] => ['a', 'b', 'c', 'd'].map((key) => cache.get(key))
  cache.set('a', 1, 4)
  cache.set('b', 2, 4)
  cache.get('a')
  cache.set('c', 3, 4)
  assert.deepEqual(values(), [1, undefined, 3, undefined])
  cache.set('c', 4, 6)
  cache.set('d', 5, 11)
  assert.deepEqual(values(), [1, undefined, 4, undefined])
  cache.set('d', 6, 10)
  assert.deepEqual(values(), [undefined, undefined, undefined, 6])
})
