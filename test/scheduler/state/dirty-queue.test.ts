/** Tests that `DirtyQueue` behaves like an insertion-ordered set. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { DirtyQueue } from '../../../src/scheduler/state/dirty-queue.ts'

test('dirty-queue: each item is taken once, oldest first, under interleaved adds and takes', () => {
  const things = Array.from({ length: 40 }, (_, id) => ({ id }))
  const marked = new DirtyQueue<object>()
  const expected = new Set<object>()
  for (let round = 1; round <= 200; round += 1) {
    for (let added = 0; added < (round * 7) % 23; added += 1) {
      const thing = things[(round * added * added) % things.length] ?? {}
      marked.add(thing)
      expected.add(thing)
    }
    for (let taken = 0; taken < (round * 5) % 19; taken += 1) {
      const [oldest] = expected
      if (oldest !== undefined) expected.delete(oldest)
      assert.equal(marked.take(), oldest)
      assert.equal(marked.size, expected.size)
    }
  }
})
