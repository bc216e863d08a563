/** Tests leases and attempts when nodes disconnect or restart. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { LEASE_MS, LEASE_SLACK_MS } from '../../../src/wire/work/work-messages.ts'
import { DISCONNECT_GRACE_MS } from '../../../src/scheduler/nodes/node-resource-tracker.ts'
import { RESTART_GRACE_MS } from '../../../src/scheduler/scheduler.ts'
import { derivation } from '../samples.ts'
import { liveOf, World } from '../world.ts'

test('scheduler: a node that is silent beyond its lease loses its jobs to others', () => {
  const world = new World()
  const silent = world.node('n1')
  world.submit('r', [derivation('a')])
  silent.take()
  const other = world.node('n2')
  silent.isSilent = true
  world.pass(LEASE_MS + LEASE_SLACK_MS - 1_000)
  assert.deepEqual(other.names, [])
  world.pass(3_000)
  assert.deepEqual(other.names, ['a'])
  assert.equal(world.step('r', 'a').job?.attempts[0]?.state, 'lost')
})

test("scheduler: a disconnected node's jobs move elsewhere after a grace period", () => {
  const world = new World()
  const lost = world.node('n1')
  world.submit('r', [derivation('a')])
  lost.take()
  const other = world.node('n2')
  lost.down()
  world.pass(DISCONNECT_GRACE_MS - 1_000)
  assert.deepEqual(other.names, [])
  world.pass(2_000)
  assert.deepEqual(other.names, ['a'])
})

test('scheduler: a node that reconnects within the grace period keeps its jobs', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  node.down()
  world.pass(5_000)
  node.up()
  world.pass(60_000)
  assert.equal(world.grantCount, 1)
  node.build()
  assert.equal(world.request('r').state, 'done')
})

test('scheduler: a stopped node is distinguished from a lost connection', () => {
  const world = new World()
  const [stopped, broken] = [world.node('stopped'), world.node('broken')]
  stopped.state = 'draining'
  stopped.tell()
  for (const node of [stopped, broken]) node.down()
  assert.deepEqual([stopped.entry.note, broken.entry.note], ['it was stopped', 'connection lost'])
})

test('scheduler: the jobs of a restarted node are rescheduled immediately', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  const [first] = node.attempts
  node.restart()
  world.pass(500)
  assert.equal(node.names.length, 1)
  assert.notEqual(node.attempts[0], first)
  assert.match(world.step('r', 'a').job?.attempts[0]?.error ?? '', /was restarted/)
})

test('scheduler: jobs move elsewhere if their node does not reconnect after a coordinator restart', () => {
  const world = new World()
  const lost = world.node('n1')
  world.submit('r', [derivation('a')])
  lost.take()
  const other = world.node('n2')
  world.restart()
  other.up()
  world.pass(RESTART_GRACE_MS - 1_000)
  assert.deepEqual(other.names, [])
  world.pass(2_000)
  assert.deepEqual(other.names, ['a'])
  assert.equal(world.step('r', 'a').job?.attempts[0]?.cause, 'unheard')
})

test('scheduler: a grant that was lost with its connection is sent again, as the same attempt', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  const id = node.receive()?.grants[0]?.attempt.id
  node.down()
  node.up()
  assert.deepEqual(node.attempts, [id])
  assert.equal(world.grantCount, 1)
})

test('scheduler: a grant is resent until the node acknowledges it', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  assert.equal(node.receive()?.grants.length, 1)
  assert.equal(node.receive()?.grants.length, 1)
  node.take()
  assert.equal(node.receive()?.grants.length, 0)
})

test('scheduler: a lost attempt that reappears is adopted, and its replacement is cancelled', () => {
  const world = new World()
  const first = world.node('n1')
  world.submit('r', [derivation('a')])
  first.take()
  const second = world.node('n2')
  first.down()
  world.pass(DISCONNECT_GRACE_MS + 1_000)
  assert.deepEqual(second.names, ['a'])
  first.up()
  const live = liveOf(world.step('r', 'a'))
  assert.deepEqual(
    live.map(({ node }) => node.name),
    ['n1'],
  )
  second.take()
  assert.deepEqual(second.names, [], 'the second run is cancelled')
  first.build()
  assert.equal(world.request('r').state, 'done')
  world.pass(5_000)
  assert.deepEqual([first.entry.allocated.cpus, second.entry.allocated.cpus], [0, 0])
})

test('scheduler: the first valid result of any attempt wins', () => {
  const world = new World()
  const first = world.node('n1')
  world.submit('r', [derivation('a')])
  first.take()
  const second = world.node('n2')
  first.down()
  world.pass(DISCONNECT_GRACE_MS + 1_000)
  assert.deepEqual(second.names, ['a'])
  first.build()
  first.up()
  assert.equal(world.request('r').state, 'done')
  second.take()
  assert.deepEqual(second.names, [])
})

test('scheduler: a differing late result adds a notice and does not replace the result in use', () => {
  const world = new World()
  const first = world.node('n1')
  const request = world.submit('r', [derivation('a')])
  first.take()
  const second = world.node('n2')
  first.down()
  world.pass(DISCONNECT_GRACE_MS + 1_000)
  second.build()
  const { outputs } = world.step('r', 'a')
  first.build(undefined, 'another')
  first.up()
  assert.equal(world.step('r', 'a').outputs, outputs)
  assert.match(request.notices.join(), /not reproducible: n1 got other outputs/)
})

test('scheduler: a resent result is acknowledged, and the job does not run again', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  const [id = ''] = node.attempts
  world.isSyncing = false
  node.build()
  assert.deepEqual(node.acked, [], 'not before it is durable')
  node.down()
  world.isSyncing = true
  node.up()
  assert.deepEqual(node.acked, [id])
  assert.equal(node.finished.size, 0)
  assert.equal(world.grantCount, 1)
  assert.equal(world.request('r').state, 'done')
})

test('scheduler: grants and cancellations are not sent before their journal records are synced', () => {
  const world = new World()
  const node = world.node('n1')
  world.isSyncing = false
  world.submit('r', [derivation('a')])
  assert.equal(world.grantCount, 1)
  assert.deepEqual(node.receive()?.grants, [])
  world.isSyncing = true
  world.apply({ type: 'tick' })
  node.take()
  assert.deepEqual(node.names, ['a'])
  world.isSyncing = false
  world.cancel('r')
  world.pass(3_000)
  assert.deepEqual(node.names, ['a'], 'its cancellation is not durable')
})

test('scheduler: no message is sent before the new epoch is durable', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  const { record, version } = node.entry
  world.isSyncing = false
  world.restart()
  world.apply({ type: 'node-up', record, version, boot: '1' })
  assert.equal(world.scheduler.desiredOf(node.peerId, world.syncedSeq, 1), undefined)
})

test('scheduler: each coordinator restart increases the epoch', () => {
  const world = new World()
  const node = world.node('n1')
  const first = node.receive()?.epoch ?? NaN
  // The clock has not advanced.
  world.restart()
  node.up()
  assert.equal(node.receive()?.epoch, first + 1)
})

test('scheduler: running attempts are adopted after a coordinator restart', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a'), derivation('b', { after: ['a'] })])
  node.take()
  world.restart()
  world.pass(RESTART_GRACE_MS / 2)
  node.up()
  assert.equal(world.grantCount, 1)
  assert.equal(node.entry.allocated.cpus, 1)
  node.build()
  assert.deepEqual(node.names, ['b'])
  node.build()
  assert.equal(world.request('r').state, 'done')
})

test('scheduler: a result produced while the coordinator was down is accepted', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  world.restart()
  node.build()
  node.up()
  assert.equal(world.request('r').state, 'done')
  assert.equal(world.grantCount, 1)
})

test('scheduler: no job is granted twice during the recovery period after a restart', () => {
  const world = new World()
  const away = world.node('n1')
  world.submit('r', [derivation('a')])
  away.take()
  world.restart()
  const other = world.node('n2')
  world.pass(RESTART_GRACE_MS - 1_000)
  assert.deepEqual(other.names, [])
  world.pass(7_000)
  assert.deepEqual(other.names, ['a'], 'then it counts as lost')
  away.up()
  other.take()
  assert.deepEqual(
    [away.names, other.names],
    [['a'], []],
    'and is adopted when it comes back after all',
  )
})

test('scheduler: a coordinator that lost unsynced records receives the result again', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a'), derivation('b', { after: ['a'] })])
  node.take()
  world.isSyncing = false
  node.build()
  assert.equal(node.finished.size, 1)
  world.restart()
  world.isSyncing = true
  node.up()
  assert.deepEqual(node.names, ['b'])
  assert.equal(world.step('r', 'a').phase, 'done')
})

test('scheduler: a rebuild interrupted by a restart still bypasses the cache', () => {
  const world = new World()
  const node = world.node('n1')
  const request = world.submit('r', [derivation('a')])
  world.buildAll()
  node.down()
  world.apply({ type: 'lost', request: request.wire.id, derivation: 'a' })
  world.restart()
  assert.equal(world.step('r', 'a').phase, 'open')
  node.up()
  assert.deepEqual(node.names, ['a'])
})

test('scheduler: a cancelled attempt occupies capacity until its node confirms the cancellation', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r1', [derivation('a')])
  const sent = node.receive()
  assert.equal(sent?.grants.length, 1)
  world.cancel('r1')
  world.nowMs += 3_000
  world.apply({ type: 'tick' })
  world.submit('r2', [derivation('b')])
  assert.equal(world.grantCount, 1, 'the node may have begun the first one')
  node.sync()
  assert.equal(world.grantCount, 2)
})

test('scheduler: a cancelled attempt occupies capacity on a node that reconnects still running it', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r1', [derivation('a')])
  node.take()
  node.down()
  world.cancel('r1')
  world.pass(5_000)
  world.submit('r2', [derivation('b')])
  node.isConnected = true
  const { record, version } = node.entry
  world.apply({ type: 'node-up', record, version, boot: '1' })
  node.sync()
  assert.equal(world.grantCount, 1)
  node.take()
  assert.deepEqual(node.names, ['b'])
})
