/** Clients that follow a request get one notice per outage of the root, including a root that goes silent. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  RootOutageNotices,
  abortWhenUnresponsive,
} from '../../../../src/node/coordinator/uplink/root-outage.ts'
import { ManualClock } from '../../manual-clock.ts'

test('root-outage: short outages are not reported, and each longer one is reported once', () => {
  const clock = new ManualClock()
  const outageNotices = new RootOutageNotices(clock)
  const lasting = (ms: number): unknown[] => {
    const told = []
    for (let at = 0; at <= ms; at += 500, clock.step(500)) told.push(...outageNotices.lasts('gone'))
    return [...told, ...outageNotices.ends()].map((event) => event.type === 'notice' && event.root)
  }
  assert.deepEqual([2_500, 60_000, 2_500, 3_000].map(lasting), [
    [],
    ['lost', 'back'],
    [],
    ['lost', 'back'],
  ])
})

test('root-outage: a call to a silent parent is aborted before the link closes', () => {
  const clock = new ManualClock()
  const link = { isHeard: false, remote: { record: { name: 'top' } } }
  using heard = abortWhenUnresponsive(clock, link, new AbortController().signal)
  clock.step(4_000)
  link.isHeard = true
  clock.step(60_000)
  link.isHeard = false
  clock.step(4_000)
  assert.equal(heard.signal.aborted, false)
  clock.step(2_000)
  assert.throws(() => heard.signal.throwIfAborted(), {
    code: 'MESH0120',
    message: /top does not answer/,
  })
})
