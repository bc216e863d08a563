/** Tests output replication: when a request is done, where copies go, and how missing replicas are repaired. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  REPLICA_REPAIRS_MAX,
  REPLICATION_WAIT_MS_MAX,
} from '../../../src/scheduler/plan/output-replication.ts'
import { STORE_OFFLINE_GRACE_MS } from '../../../src/scheduler/nodes/stores.ts'
import { waitExplanationView } from '../../../src/scheduler/explain/views.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { blobOf } from '../../../src/wire/core/tree.ts'
import { derivation, peerOf, type RequestOptions } from '../samples.ts'
import { World, type WorldNode } from '../world.ts'
import { requestView } from '../../../src/scheduler/explain/request-view.ts'

const STORE = { roles: ['store'], environments: [] } as const
const BUILDER = { roles: ['worker', 'store'] } as const

/** Submits a request for `a` and builds it on `node`. */
function build(world: World, node: WorldNode, name = 'r', options: RequestOptions = {}) {
  const request = world.submit(name, [derivation('a', { args: [name] })], options)
  node.take()
  node.build()
  return request
}

const stored = (world: World, name = 'r'): string[] => [...world.step(name, 'a').stores.values()]

test('scheduler: a request is done once its outputs are on two stores', () => {
  const world = new World()
  world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  assert.deepEqual([request.state, stored(world)], ['active', ['w1']])
  const [copy] = world.copies
  assert.deepEqual(
    [copy?.to, copy?.from, copy?.entries],
    [peerOf('s1'), [peerOf('w1')], Object.values(world.step('r', 'a').outputs ?? {})],
  )
  world.copied()
  assert.deepEqual([request.state, request.replicasAtEnd], ['done', 2])
  assert.deepEqual(stored(world), ['w1', 's1'])
  assert.deepEqual([request.notices, world.copies], [[], []])
})

test('scheduler: a request that already has two replicas is done immediately', () => {
  const world = new World()
  world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER), 'r', { takesCopy: true })
  assert.deepEqual([request.state, request.replicasAtEnd, world.copies], ['done', 2, []])
})

test('scheduler: without a second store, a request is done immediately with fewer replicas', () => {
  const world = new World()
  const request = build(world, world.node('w1', BUILDER))
  assert.deepEqual([request.state, request.replicasAtEnd, request.notices], ['done', 1, []])
  const other = new World()
  const without = build(other, other.node('w1'))
  assert.deepEqual([without.state, without.replicasAtEnd], ['done', 0])
  assert.match(without.notices.join(), /on no store node/)
})

test('scheduler: outputs of a non-store worker are copied to two stores, or to one if the client takes a copy', () => {
  for (const [takesCopy, count] of [
    [false, 2],
    [true, 1],
  ] as const) {
    const world = new World()
    for (const name of ['s1', 's2', 's3']) world.node(name, STORE)
    const request = build(world, world.node('w1'), 'r', { takesCopy })
    assert.equal(world.copies.length, count)
    while (world.copies.length > 0) world.copied()
    assert.deepEqual([request.state, stored(world).length], ['done', count])
  }
})

test('scheduler: only the wanted outputs are replicated', () => {
  const world = new World()
  world.node('s1', STORE)
  const node = world.node('w1', BUILDER)
  world.submit('r', [derivation('a'), derivation('b', { after: ['a'] })], { wanted: ['b'] })
  world.buildAll()
  assert.deepEqual(
    world.copies.flatMap(({ entries }) => entries),
    Object.values(world.step('r', 'b').outputs ?? {}),
  )
  assert(node.isConnected)
})

test('scheduler: without a second replica, a request finishes after a minute with a notice, and is repaired later', () => {
  const world = new World()
  world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  world.copied('no room for it')
  assert.deepEqual(world.copies, [], 'not at once again')
  assert.match(
    waitExplanationView(world.scheduler, world.step('r', 'a'), world.eventTime, undefined).summary,
    /kept by w1; its request waits for a second copy; s1 has no copy yet: no room for it/,
  )
  world.pass(1_000)
  assert.equal(world.copies.length, 1, 'then it is tried again')
  world.pass(REPLICATION_WAIT_MS_MAX - 1_001)
  assert.equal(request.state, 'active')
  world.pass(1)
  assert.deepEqual([request.state, request.replicasAtEnd], ['done', 1])
  assert.match(request.notices.join(), /too few copies after 60 s \(s1 has no copy yet: no room/)
  world.copied()
  assert.equal(requestView(world.scheduler, request, 'owner', world.eventTime).replicas, 2)
  assert.deepEqual(world.copies, [])
})

test('scheduler: copies to a failing store stop until a node connects', () => {
  const world = new World()
  const store = world.node('s1', STORE)
  build(world, world.node('w1', BUILDER))
  let tries = 0
  for (let at = 0; at < 600; at += 1) {
    if (world.copies.length > 0) {
      tries += 1
      world.copied('it cannot')
    }
    world.pass(1_000)
  }
  assert.equal(tries, 6)
  assert.equal(world.scheduler.nextDeadlineMs(), undefined)
  store.restart()
  assert.equal(world.copies.length, 1)
})

test('scheduler: a full store gets no copies until it has disk space again', () => {
  const world = new World()
  const store = world.node('s1', STORE)
  store.state = 'full'
  store.sync()
  const request = build(world, world.node('w1', BUILDER))
  assert.deepEqual([request.state, world.copies], ['done', []])
  store.state = 'ready'
  store.sync()
  assert.equal(world.copies.length, 1)
})

test('scheduler: no copy displaces the outputs of its own request before the client can download them', () => {
  const world = new World()
  const store = world.node('s1', STORE)
  const node = world.node('w1')
  const request = world.submit('r', [derivation('a'), derivation('b', { after: ['a'] })], {
    wanted: ['a', 'b'],
  })
  node.take()
  node.build()
  node.take()
  node.build()
  const { peerId } = store
  world.step('r', 'a').stores.set(peerId, 's1')
  store.state = 'full'
  store.sync()
  assert.deepEqual([request.state, world.copies.length], ['active', 1])
  world.copied('no room for it')
  assert.equal(request.state, 'done')
  store.state = 'ready'
  store.sync()
  world.node('w2')
  world.pass(60_000)
  assert.equal(world.copies.length, 0)
  world.pass(540_000)
  assert.equal(world.copies.length, 1)
})

test('scheduler: a new store receives under-replicated outputs, newest first', () => {
  const world = new World()
  const node = world.node('w1', BUILDER)
  for (const name of ['r1', 'r2', 'r3', 'r4', 'r5', 'r6']) build(world, node, name)
  world.node('s1', STORE)
  const newest = (count: number) =>
    ['r6', 'r5', 'r4', 'r3', 'r2', 'r1']
      .slice(0, count)
      .flatMap((name) => Object.values(world.step(name, 'a').outputs ?? {}))
  const begun = world.copies.flatMap(({ entries }) => entries)
  assert.deepEqual(begun, newest(4), 'a few at once')
  while (world.copies.length > 0) world.copied()
  for (const name of ['r1', 'r6']) assert.deepEqual(stored(world, name), ['w1', 's1'])
})

test('scheduler: copies for active requests do not queue behind repairs', () => {
  const world = new World()
  const node = world.node('w1', BUILDER)
  for (let at = 0; at < 10; at += 1) build(world, node, `r${at}`)
  world.node('s1', STORE)
  const repairs = world.copies.length
  const request = build(world, node, 'urgent')
  assert.equal(world.copies.length, repairs + 1)
  world.copied(undefined, world.copies.at(-1))
  assert.equal(request.state, 'done')
})

test("scheduler: an offline store's replicas count for an hour, and are then replaced", () => {
  const world = new World()
  const first = world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  world.copied()
  first.down()
  world.node('s2', STORE)
  world.pass(STORE_OFFLINE_GRACE_MS - 1_000)
  assert.deepEqual([world.scheduler.replicasOf(request), world.copies], [2, []])
  world.pass(2_000)
  assert.deepEqual([world.scheduler.replicasOf(request), world.copies[0]?.to], [1, peerOf('s2')])
  world.copied()
  assert.equal(world.scheduler.replicasOf(request), 2)
})

test("scheduler: a sleeping store's replicas count indefinitely", () => {
  const world = new World()
  const first = world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  world.copied()
  first.down()
  const { peerId } = first
  world.apply({ type: 'power', peerId, state: 'sleeping', note: '' })
  world.pass(3 * STORE_OFFLINE_GRACE_MS, 60_000)
  assert.equal(world.scheduler.replicasOf(request), 2)
  world.apply({ type: 'power', peerId, state: 'broken', note: '' })
  world.pass(STORE_OFFLINE_GRACE_MS + 1_000, 60_000)
  assert.equal(world.scheduler.replicasOf(request), 1)
})

test('scheduler: replicas on a node that lost the store role do not count', () => {
  const world = new World()
  const store = world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  world.copied()
  store.down()
  world.node('s1', { roles: ['worker'] })
  assert.equal(world.scheduler.replicasOf(request), 1)
})

test('scheduler: replica counts survive a coordinator restart, and missing replicas are repaired', () => {
  const world = new World()
  const store = world.node('s1', STORE)
  const node = world.node('w1', BUILDER)
  build(world, node, 'whole')
  world.copied()
  store.down()
  build(world, node, 'half')
  world.restart()
  node.up()
  assert.deepEqual(
    ['whole', 'half'].map((name) => world.scheduler.replicasOf(world.request(name))),
    [2, 1],
  )
  world.copies.length = 0
  store.up()
  assert.deepEqual(
    world.copies.flatMap(({ entries }) => entries),
    Object.values(world.step('half', 'a').outputs ?? {}),
  )
})

test('scheduler: pending copies resume after a coordinator crash', () => {
  const world = new World()
  const store = world.node('s1', STORE)
  const node = world.node('w1', BUILDER)
  build(world, node)
  world.copies.length = 0
  world.restart()
  assert.equal(world.request('r').state, 'active', 'its store may come back')
  store.up()
  node.up()
  world.copied()
  assert.equal(world.request('r').state, 'done')
})

test('scheduler: an output that is rebuilt during a copy is copied again', () => {
  const world = new World()
  world.node('s1', STORE)
  const node = world.node('w1', BUILDER)
  const request = build(world, node)
  const [copy] = world.copies
  assert(copy !== undefined)
  world.apply({ type: 'lost', request: request.wire.id, derivation: 'a' })
  node.take()
  node.build(undefined, 'other')
  world.copied(undefined, copy)
  assert.deepEqual(stored(world), ['w1'], 'the copy was of the first outputs')
  world.copied()
  assert.equal(request.state, 'done')
})

test("scheduler: a detached client's copy does not count as a replica, whether or not the request had finished", () => {
  for (const isDone of [false, true]) {
    const world = new World()
    world.node('s1', STORE)
    const node = world.node('w1', BUILDER)
    const request = world.submit('r', [derivation('a')], { takesCopy: true })
    node.take()
    if (isDone) node.build()
    world.apply({ type: 'left', request: request.wire.id })
    world.apply({ type: 'left', request: request.wire.id })
    if (!isDone) node.build()
    assert.equal(world.scheduler.replicasOf(request), 1)
    world.copied()
    assert.deepEqual([request.state, world.scheduler.replicasOf(request)], ['done', 2])
    world.restart()
    assert.equal(world.request('r').takesCopy, false)
  }
})

test('scheduler: a cancelled request waits for no replica', () => {
  const world = new World()
  world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  world.cancel('r')
  assert.equal(request.state, 'cancelled')
  world.copied()
  assert.equal(request.state, 'cancelled')
})

test('scheduler: an old journal without replica counts replays and triggers no copies', () => {
  const world = new World()
  build(world, world.node('w1', BUILDER))
  const old = world.facts.flatMap((fact): JournalRecord[] => {
    if (fact.type !== 'closed' && fact.type !== 'pinned') return [fact]
    const { replicas: _, store: __, ...rest } = { replicas: 0, store: undefined, ...fact }
    return [decodeObject(JournalRecord, encodeObject(JournalRecord, rest), 'fact')]
  })
  world.facts.splice(0, world.facts.length, ...old)
  world.restart()
  world.node('s1', STORE)
  assert.deepEqual([world.request('r').state, world.copies], ['done', []])
})

test('scheduler: at the repair queue limit, the oldest requests are dropped', () => {
  const world = new World()
  const node = world.node('w1', BUILDER)
  for (let at = 0; at <= REPLICA_REPAIRS_MAX; at += 1) build(world, node, `r${at}`)
  world.node('s1', STORE)
  while (world.copies.length > 0) world.copied()
  assert.deepEqual([stored(world, 'r0'), stored(world, 'r1').length], [['w1'], 2])
})

test('scheduler: symlink outputs need no replication', () => {
  const world = new World()
  world.node('s1', STORE)
  const node = world.node('w1', BUILDER)
  const request = world.submit('r', [derivation('a')])
  node.take()
  node.build(undefined, { kind: 'symlink', target: 'elsewhere' })
  assert.deepEqual([request.state, request.replicasAtEnd], ['done', 2])
})

test('scheduler: under random store failures, a request finishes and never overcounts its replicas', async () => {
  type Step = { readonly what: 'up' | 'down' | 'copied' | 'failed' | 'wait'; readonly at: number }
  const step = fc.record<Step>({
    what: fc.constantFrom('up', 'down', 'copied', 'failed', 'wait'),
    at: fc.nat(3),
  })
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 60 }), fc.boolean(), (steps, takesCopy) => {
      const world = new World()
      const stores = ['s0', 's1', 's2', 's3'].map((name) => {
        const node = world.node(name, STORE)
        node.down()
        return node
      })
      const truth = new Set<string>([peerOf('w1')])
      const worker = world.node('w1', BUILDER)
      stores[0]?.up()
      const request = build(world, worker, 'r', { takesCopy })
      const settledMs = world.nowMs
      const check = (): void => {
        const count = world.scheduler.replicasOf(request) ?? 0
        assert(count <= truth.size + Number(takesCopy))
        if (request.state === 'active') assert(world.nowMs - settledMs < REPLICATION_WAIT_MS_MAX)
        else assert.equal(request.state, 'done')
      }
      for (const { what, at } of steps) {
        const store = stores[at]
        const copy = world.copies[at % Math.max(1, world.copies.length)]
        if (what === 'up' && store?.isConnected === false) store.up()
        if (what === 'down' && store?.isConnected === true) store.down()
        if (what === 'wait') world.pass(7_000)
        if (copy !== undefined && what === 'copied') {
          if (world.scheduler.nodes.get(copy.to)?.connected === true) truth.add(copy.to)
          world.copied(truth.has(copy.to) ? undefined : 'gone', copy)
        }
        if (copy !== undefined && what === 'failed') world.copied('it cannot', copy)
        check()
      }
      for (const store of stores) if (!store.isConnected) store.up()
      for (
        let tries = 0;
        tries < 100 && (world.scheduler.replicasOf(request) ?? 0) < 2;
        tries += 1
      ) {
        while (world.copies.length > 0) world.copied()
        world.pass(1_000)
      }
      assert.deepEqual([request.state, world.scheduler.replicasOf(request)], ['done', 2])
    }),
  )
})

test("scheduler: a cache hit counts its builder's store as a replica, unless that store is long offline", () => {
  const world = new World()
  const node = world.node('w1', BUILDER)
  world.submit('r1', [derivation('a')])
  world.buildAll()
  world.submit('r2', [derivation('a')])
  assert.deepEqual(stored(world, 'r2'), ['w1'])
  node.down()
  world.pass(STORE_OFFLINE_GRACE_MS + 1)
  world.submit('r3', [derivation('a')])
  assert.equal(world.scheduler.replicasOf(world.request('r3')), 0)
})

test('scheduler: an output that its builder has lost is rebuilt immediately, elsewhere if possible', () => {
  const world = new World()
  world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  const other = world.node('w2', BUILDER)
  const { outputs = {} } = world.step('r', 'a')
  const digests = Object.values(outputs).flatMap((entry) => blobOf(entry)?.digest ?? [])
  world.copied('nobody gave it', world.copies[0], digests)
  world.pass(1_000)
  assert.deepEqual([request.state, world.step('r', 'a').rewinds, other.names], ['active', 1, ['a']])
  other.build()
  world.copied()
  assert.deepEqual([request.state, stored(world)], ['done', ['w2', 's1']])
})

test('scheduler: cached outputs are replicated from the node that built them, flagging the copies that block a request', () => {
  const world = new World()
  const worker = world.node('w1')
  build(world, worker)
  const store = world.node('s1', STORE)
  const from = [worker.peerId]
  world.submit('again', [derivation('a', { args: ['r'] })])
  assert.equal(world.step('again', 'a').cached, true)
  assert.deepEqual(
    world.copies.map((copy) => [copy.from, copy.to, copy.isAwaited]),
    [
      [from, store.peerId, false],
      [from, store.peerId, true],
    ],
  )
})

test('scheduler: an unresponsive builder delays a request by at most a minute', () => {
  const world = new World()
  world.node('s1', STORE)
  const request = build(world, world.node('w1', BUILDER))
  const other = world.node('w2', BUILDER)
  world.pass(59_000)
  assert.equal(request.state, 'active')
  world.pass(2_000)
  assert.equal(request.state, 'done')
  // The client fails to download the output and reports it as lost.
  world.apply({ type: 'lost', request: request.wire.id, derivation: 'a' })
  other.take()
  assert.deepEqual(other.names, ['a'])
})

test('scheduler: if a store does not respond within two seconds, another store is tried', () => {
  const world = new World()
  for (const name of ['s1', 's2']) world.node(name, STORE)
  const worker = world.node('w1')
  const request = build(world, worker, 'r', { takesCopy: true })
  assert.equal(world.copies.length, 1)
  const silent = world.copies[0]?.to
  world.pass(1_900)
  assert.equal(world.copies.length, 1)
  world.pass(200)
  assert.equal(world.copies.length, 2)
  world.copied(undefined, world.copies[1])
  assert.equal(request.state, 'done')
  // Later copies try the responsive store first.
  for (const name of ['next', 'after']) build(world, worker, name, { takesCopy: true })
  const asked = world.copies.map(({ to }) => to)
  assert.equal(asked.filter((to) => to === silent).length, 1)
  assert.equal(asked.length, 3)
})

test('scheduler: an output that keeps getting lost is rebuilt a few times, then reported as lost', () => {
  const world = new World()
  world.node('s1', STORE)
  const worker = world.node('w1', BUILDER)
  const request = build(world, worker)
  for (let at = 0; at < 20 && request.state === 'active'; at += 1) {
    const digests = Object.values(world.step('r', 'a').outputs ?? {}).flatMap(
      (entry) => blobOf(entry)?.digest ?? [],
    )
    if (world.copies.length > 0) world.copied('nobody gave it', world.copies[0], digests)
    world.pass(10_000)
    world.buildAll()
  }
  assert.equal(request.state, 'done')
  assert.match(request.notices.join('\n'), /output of a was lost again and is not built more than/)
})
