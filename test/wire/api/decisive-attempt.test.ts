/** Tests which of several attempts represents a job. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { decisiveAttempt } from '../../../src/wire/api/decisive-attempt.ts'

test('a job is represented by its last attempt that was not superseded', () => {
  const of = (...states: Parameters<typeof decisiveAttempt>[0][number]['state'][]) =>
    decisiveAttempt(states.map((state, at) => ({ state, at })))?.at
  assert.equal(of(), undefined)
  assert.equal(of('done', 'superseded'), 0)
  assert.equal(of('failed', 'superseded'), 0)
  assert.equal(of('done', 'building'), 1)
  assert.equal(of('lost', 'cancelled'), 1)
  assert.equal(of('superseded'), 0)
})
