/** The limit on request bodies that are buffered concurrently for one caller. */
import assert from 'node:assert/strict'
import { IncomingMessage } from 'node:http'
import { Socket } from 'node:net'
import { test } from 'node:test'
import { RequestBodyLimiter } from '../../../src/node/api/request-body-limiter.ts'
import { turnOver } from '../../store/support.ts'

test('request-body-limiter: eight bodies per caller are read at once, without delaying other callers', async () => {
  const bodyLimiter = new RequestBodyLimiter()
  const read: string[] = []
  const admit = (asker: string): IncomingMessage => {
    const request = new IncomingMessage(new Socket())
    void bodyLimiter.admit(asker, request).then(() => read.push(asker))
    return request
  }
  const sent = Array.from({ length: 10 }, () => admit('ann'))
  admit('ben')
  await turnOver()
  assert.equal(read.join(' '), `${'ann '.repeat(8)}ben`)
  // A queued request that disconnects frees no slot.
  sent[9]?.destroy()
  await turnOver()
  assert.equal(read.length, 10)
  sent[0]?.destroy()
  await turnOver()
  assert.equal(read.length, 11)
})

test('request-body-limiter: log streams and blob uploads do not count against the limit', async () => {
  const bodyLimiter = new RequestBodyLimiter()
  const read: string[] = []
  const admit = (name: string, head: Partial<IncomingMessage>): void => {
    const request = Object.assign(new IncomingMessage(new Socket()), head)
    void bodyLimiter.admit('ann', request).then(() => read.push(name))
  }
  const blob = { 'content-type': 'application/octet-stream' }
  for (let at = 0; at < 10; at++) {
    admit('log', { method: 'GET' })
    admit('blob', { method: 'PUT', headers: blob })
  }
  admit('order', { method: 'POST' })
  await turnOver()
  assert.deepEqual([read.length, read.includes('order')], [21, true])
})
