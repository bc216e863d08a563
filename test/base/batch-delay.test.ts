/** The delay of background messages follows how long the work has lasted. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BatchDelay } from '../../src/base/batch-delay.ts'

test('batch delay: grows to its maximum under steady work, and starts again after a pause', () => {
  const delay = new BatchDelay({ minMs: 200, maxMs: 4_000 })
  assert.deepEqual(
    [0, 500, 2_000, 4_000, 8_000, 12_000, 16_000, 22_000, 30_000].map((atMs) => delay.next(atMs)),
    [200, 200, 500, 1_000, 2_000, 3_000, 4_000, 4_000, 200],
  )
})
