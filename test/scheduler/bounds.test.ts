/** Tests the limits on queues, finished requests and known nodes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  OFFLINE_NODE_RETENTION_MS,
  NODES_MAX,
} from '../../src/scheduler/work/offline-node-reaper.ts'
import { encodeObject } from '../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../src/wire/work/journal-records.ts'
import { derivation, requestId } from './samples.ts'
import { World } from './world.ts'
import { FINISHED_STEPS_MAX } from '../../src/scheduler/state/request-history.ts'

const queued = (world: World): number =>
  [...world.scheduler.queues.all].reduce((sum, queue) => sum + queue.items.length, 0)

test("scheduler: a node's error message of maximum length is truncated to fit a journal record", () => {
  for (const before of ['', 'x']) {
    const message = before + '🎉'.repeat(2047)
    const world = new World()
    const node = world.node('n')
    world.submit('r', [derivation('a')])
    node.take()
    node.finish({ kind: 'infrastructure', code: 'MESH0505', message })
    for (const fact of world.facts) encodeObject(JournalRecord, fact)
    assert.equal(world.facts.filter(({ type }) => type === 'ended').length, 1)
  }
})

test('scheduler: a waiting job is queued only once, however often it is requested', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  node.down()
  world.submit(
    'r',
    ['a', 'b', 'c'].map((name) => derivation(name)),
    { noWait: true },
  )
  for (let at = 0; at < 5; at += 1) world.submit(`same-${at}`, [derivation('a')])
  world.pass(120_000)
  assert.equal(queued(world), 3)
})

test('scheduler: cancelled jobs leave the queue, even behind a job that still waits', () => {
  const world = new World()
  const node = world.node('n1')
  node.down()
  world.submit('first', [derivation('first')], { priority: 99 })
  for (let at = 0; at < 20; at += 1) {
    world.submit(`r${at}`, [derivation(`d${at}`)])
    world.cancel(`r${at}`)
  }
  world.pass(6_000)
  assert.equal(queued(world), 1)
  assert.equal(world.scheduler.state.openJobs.size, 1)
})

test('scheduler: finished requests are evicted in order of completion, with their steps and jobs', () => {
  const world = new World()
  const node = world.node('n1')
  const graph = (name: string) =>
    Array.from({ length: FINISHED_STEPS_MAX / 2 }, (_, at) =>
      derivation(`${name}-${at}`, { system: 'other' }),
    )
  world.submit('first', [derivation('a')])
  node.take()
  world.cancel('first')
  world.submit('slow', graph('slow'))
  world.submit('quick', graph('quick'))
  world.cancel('quick')
  world.submit('later', graph('later'))
  assert.equal(world.scheduler.state.requests.size, 4)
  world.cancel('slow')
  assert.equal(world.scheduler.state.requests.has(requestId('first')), false)
  assert.equal(world.scheduler.state.requests.size, 3)
  world.cancel('later')
  assert.deepEqual(
    [...world.scheduler.state.requests.keys()],
    [requestId('slow'), requestId('later')],
  )
  // The first request's job outlives the request, and is removed when it ends.
  assert.deepEqual([node.names, world.scheduler.state.attempts.size], [['a'], 1])
  world.pass(5_000)
  assert.deepEqual([...world.scheduler.state.attempts.keys()], [])
  assert.deepEqual([node.names, node.entry.allocated.cpus, node.entry.attempts.size], [[], 0, 0])
  const { steps, jobs, finished, finishedWeight } = world.scheduler.state
  assert.deepEqual(
    [steps.size, jobs.size, finished.size, finishedWeight],
    [FINISHED_STEPS_MAX, FINISHED_STEPS_MAX, 2, FINISHED_STEPS_MAX],
  )
})

test('scheduler: at the node limit, the node that has been offline longest is evicted', () => {
  const world = new World()
  const record = (at: number) => ({
    peerId: `peer-${at}`,
    name: `n${at}`,
    roles: [],
    addresses: [],
    http: null,
  })
  const version = { mesh: '0', protocols: [] }
  for (let at = 0; at < NODES_MAX; at += 1)
    world.apply({ type: 'node-up', record: record(at), version, boot: '1' })
  world.apply({ type: 'node-down', peerId: 'peer-7', note: '' })
  world.nowMs += 1_000
  world.apply({ type: 'node-down', peerId: 'peer-3', note: '' })
  world.apply({ type: 'node-up', record: record(NODES_MAX), version, boot: '1' })
  assert.deepEqual(
    [
      world.scheduler.nodes.size,
      world.scheduler.nodes.has('peer-7'),
      world.scheduler.nodes.has('peer-3'),
    ],
    [NODES_MAX, false, true],
  )
})

test('bounds: nodes that have left are forgotten, revoked ones first', () => {
  const world = new World()
  const [away, revoked, there] = ['away', 'revoked', 'there'].map((name) => world.node(name))
  const known = (): string[] => [...world.scheduler.nodes.values()].map(({ record }) => record.name)
  away?.down()
  revoked?.down()
  assert(revoked !== undefined)
  world.apply({
    type: 'revoked',
    node: { peerId: revoked.entry.peerId, name: 'revoked' },
    by: 'ann',
    sinceWall: world.eventTime.wallMs,
    rebuild: false,
  })
  world.pass(2 * 60_000)
  assert.deepEqual(known(), ['away', 'there'])
  world.pass(OFFLINE_NODE_RETENTION_MS, 60_000)
  assert.deepEqual(known(), ['there'])
  assert.equal(there?.entry.state, 'ready')
})

test('bounds: an offline node stays known for as long as its machine is power-managed', () => {
  const world = new World()
  const [managed, other] = [world.node('managed'), world.node('other')]
  world.apply({ type: 'power-managed', peerIds: [managed.entry.peerId] })
  for (const node of [managed, other]) node.down()
  world.pass(30 * OFFLINE_NODE_RETENTION_MS, OFFLINE_NODE_RETENTION_MS)
  assert.deepEqual([...world.scheduler.nodes.keys()], [managed.entry.peerId])
  world.apply({ type: 'power-managed', peerIds: [] })
  world.pass(1_000)
  assert.equal(world.scheduler.nodes.size, 0)
})

test('bounds: an ephemeral node is forgotten after its timeout, or immediately after a clean stop', () => {
  const world = new World()
  const tags = ['arm-lab', 'ephemeral-2h']
  const [lost, stopped, other] = [
    world.node('lost', { tags }),
    world.node('stopped', { tags }),
    world.node('other', { tags: ['arm-lab'] }),
  ]
  const known = (): string[] => [...world.scheduler.nodes.values()].map(({ record }) => record.name)
  stopped.state = 'draining'
  stopped.sync()
  for (const node of [lost, stopped, other]) node.down()
  world.pass(1)
  assert.deepEqual(known(), ['lost', 'other'])
  world.pass(2 * 3600_000 - 60_000, 60_000)
  assert.deepEqual(known(), ['lost', 'other'])
  world.pass(60_000)
  assert.deepEqual(known(), ['other'])
})

test('bounds: the forget event removes offline nodes only', () => {
  const world = new World()
  const [gone, there] = [world.node('gone'), world.node('there')]
  gone.down()
  const peerIds = [gone, there].map(({ entry }) => entry.peerId)
  world.apply({ type: 'forget', peerIds })
  assert.deepEqual(
    [...world.scheduler.nodes.values()].map(({ record }) => record.name),
    ['there'],
  )
})
