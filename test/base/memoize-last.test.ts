/** Memoization of a function's most recent call. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { memoizeLast } from '../../src/base/memoize-last.ts'

test('memoize-last: repeating the arguments returns the cached object, even if an argument is undefined', () => {
  const pairOf = memoizeLast((list: number[], name: string | undefined) => ({ list, name }))
  const list = [1]
  const first = pairOf(list, undefined)
  assert.equal(pairOf(list, undefined), first)
  assert.deepEqual(pairOf(list, 'a'), { list, name: 'a' })
  assert.notEqual(pairOf([1], 'a').list, list)
})
