/** A parent sends each child one message in each heartbeat interval. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { ChildHeartbeat } from '../../../../src/node/coordinator/children/child-heartbeat.ts'

/** Events: `b` is a beat, `a` a sync that the scheduler answers, `u` one that it does not. `x` marks a sent message. */
function messagesFor(events: string): string {
  const due = new Set<true>()
  const heartbeat = new ChildHeartbeat({ requestDesired: () => void due.add(true) })
  return events.replaceAll(/./g, (event) => {
    if (event === 'b') heartbeat.beat()
    else heartbeat.synced()
    if (!due.delete(true) && event !== 'a') return '-'
    heartbeat.sent()
    return 'x'
  })
}

test('child heartbeat: a reply counts as a heartbeat, and the gap between messages does not grow', () => {
  assert.equal(messagesFor('ababab'), 'x-x-x-')
  assert.equal(messagesFor('ububub'), '-x-x-x')
  assert.equal(messagesFor('abubub'), 'x-x-x-')
  assert.equal(messagesFor('aub'), 'x-x')
  assert.equal(messagesFor('abbb'), 'x-xx')
})
