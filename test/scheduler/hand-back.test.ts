/** Tests jobs that a stopping node hands back, and the directories kept from failed builds. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobView } from '../../src/scheduler/explain/views.ts'
import { cidOf, sha256 } from '../../src/wire/core/digest.ts'
import { derivation } from './samples.ts'
import { failed, World } from './world.ts'

const log = { digest: sha256(Buffer.from('log')), size: 10 }

test('hand-back: a returned job is rescheduled immediately, counts no failure and keeps its log', () => {
  const world = new World()
  const first = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a', { run: { retries: 0 } })])
  first.take()
  first.finish({ kind: 'cancelled', isHandedBack: true, log })
  const { job } = world.step('r', 'a')
  assert.deepEqual([job?.infraFailures, job?.avoid.size], [0, 0])
  const [attempt] = job?.attempts ?? []
  assert.deepEqual([attempt?.state, attempt?.cause, attempt?.log], ['lost', 'drained', log])
  assert.match(attempt?.error ?? '', /n1 stopped and handed it back/)
  // The same node gets the job again, without backoff and without using a retry.
  assert.equal(job?.attempts.length, 2)
  first.take()
  first.build()
  assert.equal(world.request('r').state, 'done')
})

test('hand-back: an attempt that a node cancels without a reason is an infrastructure failure', () => {
  const world = new World()
  const first = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a')])
  first.take()
  first.finish({ kind: 'cancelled' })
  assert.equal(world.step('r', 'a').job?.infraFailures, 1)
})

test('hand-back: a failure includes the CID of the kept build directory', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a', { run: { keepFailed: true } })])
  node.take()
  assert.equal(node.grantOf('a').limits.keepFailed, true)
  const digest = sha256(Buffer.from('tree'))
  node.finish({ ...failed, log, kept: { kind: 'dir', digest, size: 5 } })
  assert.equal(world.step('r', 'a').failure?.kept, cidOf(digest, 'object'))
})

test("the keepFailed option does not change a job's cache key", () => {
  const world = new World()
  world.submit('r', [derivation('a')])
  world.submit('s', [derivation('a', { run: { keepFailed: true } })])
  assert.equal(world.step('r', 'a').key, world.step('s', 'a').key)
  assert.equal(world.step('r', 'a').job, world.step('s', 'a').job)
})

test("hand-back: an attempt's view has both the name and the peer id of its node", () => {
  const world = new World()
  const node = world.node('twin', { cpus: 1 })
  world.submit('r', [derivation('a')])
  node.take()
  const { attempts } = jobView(world.scheduler, world.step('r', 'a'), world.eventTime)
  assert.deepEqual(
    attempts.map(({ node: name, peerId }) => [name, peerId]),
    [['twin', node.entry.peerId]],
  )
})
