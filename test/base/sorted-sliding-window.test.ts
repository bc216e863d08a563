/** The last few numbers, kept sorted. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { SortedSlidingWindow } from '../../src/base/sorted-sliding-window.ts'

test('sorted-sliding-window: keeps the last values, both in insertion order and sorted', async () => {
  await fc.assert(
    fc.property(fc.array(fc.nat(9), { maxLength: 30, size: 'max' }), (values) => {
      const recent = new SortedSlidingWindow(5)
      for (const value of values) recent.add(value)
      const last = values.slice(-5)
      assert.deepEqual(recent.inOrder, last)
      assert.deepEqual(
        recent.sorted,
        last.toSorted((a, b) => a - b),
      )
    }),
  )
})
