/** Memoization of a function's most recent call. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withLastResult } from '../../src/base/last-result.ts'

test('last result: the same arguments give the same object, also where one is undefined', () => {
  const pairOf = withLastResult((list: number[], name: string | undefined) => ({ list, name }))
  const list = [1]
  const first = pairOf(list, undefined)
  assert.equal(pairOf(list, undefined), first)
  assert.deepEqual(pairOf(list, 'a'), { list, name: 'a' })
  assert.notEqual(pairOf([1], 'a').list, list)
})
