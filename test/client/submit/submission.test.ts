/** The notice shown while a request has no coordinator. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { warnIfNoResponse } from '../../../src/client/submit/submission.ts'
import { ManualClock } from '../../node/manual-clock.ts'

test('submission: a notice appears only if the request has no coordinator after 3 s', () => {
  const clock = new ManualClock()
  const said: string[] = []
  const ordinary = warnIfNoResponse(clock, (text) => said.push(text))
  clock.step(100)
  ordinary[Symbol.dispose]()
  clock.step(60_000)
  assert.equal(said.length, 0)
  using _ = warnIfNoResponse(clock, (text) => said.push(text))
  clock.step(3_000)
  assert.match(said.join(), /^the request waits on this machine: it has no coordinator yet/)
})
