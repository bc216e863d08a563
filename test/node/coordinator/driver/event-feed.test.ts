/** What a watcher is told about a request outlasts a crash of the root. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { streamRequestEvents } from '../../../../src/node/coordinator/driver/event-feed.ts'
import { derivation } from '../../../scheduler/samples.ts'
import { Bench } from '../../owner-bench.ts'

test('a watcher hears that a request is detachable only once that is on disk', async () => {
  await using bench = await Bench.open()
  await bench.submit('one', [derivation('a')])
  const { owner: driver, clock } = bench
  const [request = assert.fail()] = driver.scheduler.state.requests.values()
  driver.apply({ type: 'detachable', request: request.wire.id })
  const order: string[] = []
  void driver.synced().then(() => order.push('on disk'))

  const deps = { driver, clock, ownerName: 'root', async turn() {} }
  const { signal } = new AbortController()
  for await (const [first] of streamRequestEvents(deps, request, { signal, isBrief: true })) {
    if (first?.type === 'request' && first.request.detachable) order.push('told')
    break
  }
  assert.deepEqual(order, ['on disk', 'told'])
})
