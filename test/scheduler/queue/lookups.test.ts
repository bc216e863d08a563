/** Tests that a node is kept free while a higher-priority job's cache lookup is pending. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { LOOKUP_GRACE_MS } from '../../../src/scheduler/queue/lookups.ts'
import { derivation } from '../samples.ts'
import { World } from '../world.ts'

/** Sets up `next` with a pending cache lookup, while the lower-priority job `lesser` waits. */
function successor(): World {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('first'), derivation('next', { after: ['first'] })], {
    priority: 60,
  })
  world.submit('other', [derivation('lesser')], { priority: 50 })
  node.take()
  world.isAnswering = false
  node.build()
  return world
}

test('lookups: a node stays free during a short cache lookup of a higher-priority job', () => {
  const world = successor()
  const [node] = world.nodes
  assert.deepEqual(node?.names, [])
  world.nowMs += LOOKUP_GRACE_MS - 1
  world.apply({ type: 'tick' })
  node.take()
  assert.deepEqual(node.names, [])
  world.answer()
  node.take()
  assert.deepEqual(node.names, ['next'])
})

test('lookups: a slow cache lookup does not keep a node idle', () => {
  const world = successor()
  const [node] = world.nodes
  assert((world.scheduler.nextDeadlineMs() ?? 0) <= world.nowMs + LOOKUP_GRACE_MS)
  world.nowMs += LOOKUP_GRACE_MS
  world.apply({ type: 'tick' })
  node?.take()
  assert.deepEqual(node?.names, ['lesser'])
})

test("lookups: a new request's most urgent job starts first, whichever lookup finishes first", () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.isAnswering = false
  world.submit('r', [derivation('a'), derivation('b'), derivation('b2', { after: ['b'] })])
  world.answer('a')
  world.answer('b')
  node.take()
  assert.deepEqual(node.names, ['b'])
})
