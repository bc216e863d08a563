/** Tests how relays forward leases, outcomes and acknowledgements. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { desiredStateMessage } from '../../../src/node/coordinator/children/desired-message.ts'
import { Scheduler } from '../../../src/scheduler/scheduler.ts'
import { encodeObject } from '../../../src/wire/codec/cbor.ts'
import {
  HEARTBEAT_MS,
  WorkMessage,
  type DesiredStateMessage,
  type FinishedAttempt,
  type Lease,
  type SyncMessage,
} from '../../../src/wire/work/work-messages.ts'
import { derivation, environment, GIB, peerOf } from '../samples.ts'
import { TreeWorld, type TreeNode } from '../tree-world.ts'

interface Tree {
  readonly world: TreeWorld
  readonly root: TreeNode
  readonly middle: TreeNode
  readonly leaf: TreeNode
}

/** root - middle - leaf, of which only the leaf builds. */
function threeLevels(): Tree {
  const world = new TreeWorld()
  const root = world.node('root')
  const middle = world.node('middle', { parent: root })
  const leaf = world.node('leaf', { parent: middle, cpus: 2 })
  return { world, root, middle, leaf }
}

const granted = ({ facts }: TreeNode): number =>
  facts.filter(({ type }) => type === 'granted').length

test('lease-forwarder: a lease passes unchanged through two levels, and its result is acknowledged end to end', () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a')])
  assert.deepEqual(leaf.names, ['a'])
  const [attempt] = root.step('r', 'a').job?.attempts ?? []
  assert.deepEqual([...leaf.running.keys()], [attempt?.id])
  assert.equal(attempt?.node.name, 'middle')
  assert.equal(attempt?.runner?.name, 'leaf')
  assert.deepEqual(
    middle.relayed.map(({ id, node }) => [id, node?.record.name]),
    [[attempt?.id, 'leaf']],
  )

  leaf.finish()
  assert.equal(root.step('r', 'a').phase, 'done')
  assert.equal(leaf.finished.size, 0)
  world.pass(HEARTBEAT_MS)
  for (const node of [middle, leaf]) assert.equal(node.relayed.length, 0, node.name)
  // A relay does not journal the leases that it forwards.
  assert.deepEqual([...new Set(middle.facts.map(({ type }) => type))], ['epoch'])
})

test('lease-forwarder: every level keeps an outcome until the coordinator has synced it', () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a')])
  root.isSyncing = false
  leaf.finish()
  assert.equal(root.step('r', 'a').phase, 'done')
  assert.equal(leaf.finished.size, 1)
  assert.equal(middle.relayed[0]?.finished?.outcome.kind, 'built')
  root.sync()
  assert.equal(leaf.finished.size, 0)
  world.pass(HEARTBEAT_MS)
  assert.equal(middle.relayed.length, 0)
})

test('lease-forwarder: a restarted relay recovers running attempts from its children, and restarts no job', () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a')])
  middle.restart()
  world.pass(60_000)
  assert.equal(granted(root), 1)
  assert.equal(middle.relayed.length, 1)
  assert.equal(middle.relayed[0]?.lease, undefined)
  leaf.finish()
  assert.equal(root.step('r', 'a').phase, 'done')
  assert.equal(leaf.finished.size, 0)
  world.pass(HEARTBEAT_MS)
  assert.equal(middle.relayed.length, 0)
})

test('lease-forwarder: a restarted root adopts attempts that run below a relay', () => {
  const { world, root, leaf } = threeLevels()
  root.submit('r', [derivation('a')])
  root.restart()
  world.pass(40_000)
  assert.equal(granted(root), 1)
  leaf.finish()
  assert.equal(root.step('r', 'a').phase, 'done')
  assert.equal(granted(root), 1)
})

test('lease-forwarder: a worker keeps its build when it reconnects through another parent', () => {
  const { world, root, middle, leaf } = threeLevels()
  const other = world.node('other', { parent: root })
  world.pass(25_000)
  root.submit('r', [derivation('a')])
  leaf.disconnect()
  world.settle()
  world.pass(2_000)
  leaf.connect(other)
  world.settle()
  world.pass(30_000)
  const [attempt] = root.step('r', 'a').job?.attempts ?? []
  assert.equal(granted(root), 1)
  assert.equal(attempt?.node.name, 'other')
  leaf.finish()
  assert.equal(root.step('r', 'a').phase, 'done')
  world.pass(30_000)
  for (const node of [middle, other, leaf]) assert.equal(node.relayed.length, 0, node.name)
})

test('lease-forwarder: if two children report the same attempt, the one connected to the worker wins', () => {
  const { world, root, middle, leaf } = threeLevels()
  const other = world.node('other', { parent: middle })
  leaf.disconnect()
  leaf.connect(other)
  world.pass(25_000)
  root.submit('r', [derivation('a')])
  assert.deepEqual(leaf.names, ['a'])
  // The leaf returns to `middle` before `other` has noticed the disconnect.
  leaf.disconnect()
  leaf.connect(middle)
  world.settle()
  world.pass(3_000)
  assert.equal(middle.relayed[0]?.node?.record.name, 'leaf')
  const entry = middle.scheduler.nodes.get(leaf.peerId)
  assert.equal(entry?.allocated.cpus, 1)
})

/** Delivers a grant from the parent, regardless of free capacity. */
function grant(node: TreeNode, parent: TreeNode, lease: Lease): void {
  const message: DesiredStateMessage = {
    type: 'desired',
    seq: 10_000,
    ackSeq: 1,
    epoch: parent.scheduler.state.epoch,
    grants: [lease],
    limits: [],
    cancel: [],
    ack: [],
    tools: [],
  }
  node.apply({ type: 'orders', peerId: parent.peerId, message, sentAtMs: node.world.nowMs })
  node.world.settle()
}

test('lease-forwarder: a lease that fits on no child is returned after a timeout, without a failure', () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a', { cpus: 2 })])
  const [lease] = leaf.running.values()
  assert(lease !== undefined)
  root.isSilent = true
  grant(middle, root, { ...lease, attempt: 'a-22222222' })
  const outcome = (): string | undefined =>
    middle.relayed.find(({ id }) => id === 'a-22222222')?.finished?.outcome.kind
  assert.equal(middle.relayed.length, 2)
  assert.equal(outcome(), undefined)
  world.pass(2_500)
  assert.equal(outcome(), 'returned')
  assert.deepEqual(leaf.names, ['a'])
})

test('lease-forwarder: a returned lease says whether the node itself or its children lacked capacity', () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a', { cpus: 2 })])
  const [lease] = leaf.running.values()
  assert(lease !== undefined)
  const messageOf = (node: TreeNode, parent: TreeNode): string | undefined => {
    parent.isSilent = true
    grant(node, parent, { ...lease, attempt: 'a-22222222' })
    world.pass(2_500)
    const given = node.relayed.find(({ id }) => id === 'a-22222222')?.finished?.outcome
    return given?.kind === 'returned' ? given.message : undefined
  }
  assert.equal(messageOf(middle, root), 'no node below had room for it')
  assert.equal(messageOf(leaf, middle), 'the node had no room for it')
})

test('lease-forwarder: a job with a CPU range goes to the child that offers the most CPUs', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const middle = world.node('middle', { parent: root })
  const single = world.node('single', { parent: middle, cpus: 1 })
  const wide = world.node('wide', { parent: middle, cpus: 4 })
  root.submit('r', [derivation('a', { cpus: 1, cpusMax: 4 })])
  assert.deepEqual([single.names, wide.names], [[], ['a']])
})

test('lease-forwarder: a cancellation reaches a worker below a relay', () => {
  const { world, root, middle, leaf } = threeLevels()
  const request = root.submit('r', [derivation('a')])
  root.apply({ type: 'cancel', request: request.wire.id })
  world.pass(5_000)
  assert.deepEqual(leaf.names, [])
  assert.equal(leaf.finished.size, 0)
  assert.equal(middle.relayed.length, 0)
  assert.equal(middle.scheduler.nodes.get(leaf.peerId)?.allocated.cpus, 0)
})

test('lease-forwarder: a drain at the root applies to a node below a relay', () => {
  const { world, root, leaf } = threeLevels()
  const order = { selector: 'leaf', reason: 'new memory', deadlineMs: null }
  root.apply({ type: 'lever', lever: { kind: 'drain', order }, by: 'test' })
  world.pass(5_000)
  root.submit('r', [derivation('a')])
  world.pass(10_000)
  assert.deepEqual(leaf.names, [])
  root.apply({ type: 'lever', lever: { kind: 'undrain', selector: 'leaf' }, by: 'test' })
  world.pass(10_000)
  assert.deepEqual(leaf.names, ['a'])
})

test("lease-forwarder: a worker below a relay is asked to check a job's declared tools", () => {
  const { root, leaf } = threeLevels()
  root.submit('r', [derivation('a', { tools: ['flex'] })])
  assert(leaf.tools.has('flex'))
})

test('lease-forwarder: an expired lease starts no job, but running jobs continue', () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a')])
  assert.deepEqual(leaf.names, ['a'])
  // The second grant reaches the leaf only after the root has gone silent.
  leaf.isSilent = true
  root.submit('s', [derivation('b')])
  world.pass(1_000)
  root.isSilent = true
  leaf.isSilent = false
  world.nowMs += 21_000
  for (const node of [middle, leaf]) node.beat()
  world.settle()
  assert.deepEqual(leaf.names, ['a'])
})

test("lease-forwarder: a parent's message without an ancestor list can be forwarded", () => {
  const scheduler = new Scheduler({ selfId: peerOf('m'), providersOf: () => [], hasParents: true })
  const moment = { nowMs: 1_000, wallMs: 1_000, ownBlobBytes: 0 }
  scheduler.recover(moment)
  const record = { peerId: peerOf('leaf'), name: 'leaf', roles: [], addresses: [], http: null }
  const version = { mesh: '0', protocols: [] }
  scheduler.apply({ type: 'node-up', record, version, boot: '1' }, moment)
  scheduler.apply({ type: 'uplink-up', peerId: peerOf('old'), boot: '1' }, moment)
  const message: DesiredStateMessage = {
    type: 'desired',
    seq: 1,
    ackSeq: 0,
    epoch: 1,
    grants: [],
    limits: [],
    cancel: [],
    ack: [],
    tools: [],
  }
  scheduler.apply({ type: 'orders', peerId: peerOf('old'), message, sentAtMs: 1_000 }, moment)
  const desired = scheduler.desiredOf(record.peerId, scheduler.state.factSeq, 1)
  assert(desired !== undefined)
  const self = { peerId: peerOf('m'), name: 'm' }
  const told = desiredStateMessage(desired, 1, self, () => ({ hints: [], peers: [] }))
  encodeObject(WorkMessage, told)
  assert.deepEqual(
    told.ancestors?.map(({ peerId }) => peerId),
    [peerOf('m'), peerOf('old')],
  )
})

test('lease-forwarder: a restarted relay is not granted a lease that may already be running below it', () => {
  const { world, root, middle, leaf } = threeLevels()
  const second = world.node('second', { parent: middle, cpus: 2 })
  world.pass(25_000)
  root.submit('r', [derivation('a', { cpus: 2 })])
  const [builds, idle] = leaf.names.length > 0 ? [leaf, second] : [second, leaf]
  assert.deepEqual(builds.names, ['a'])
  builds.disconnect()
  middle.restart()
  root.restart()
  world.pass(3_000)
  assert.deepEqual(idle.names, [])
  builds.connect(middle)
  world.settle()
  builds.finish()
  assert.equal(root.step('r', 'a').phase, 'done')
  assert.equal(granted(root), 1)
})

test('lease-forwarder: a failed job is retried on the same node if no single machine of a subtree meets its needs', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const good = world.node('good', { parent: root, cpus: 4 })
  const middle = world.node('middle', { parent: root })
  root.submit('r', [derivation('first'), derivation('a', { cpus: 4, after: ['first'] })])
  // One node has the request's userland and the other has enough CPUs, but neither has both.
  world.node('small', { parent: middle, cpus: 1 })
  world.node('strange', { parent: middle, cpus: 4, environment: environment({ base: 'b' }) })
  world.pass(25_000)
  good.finish()
  world.pass(2_000)
  assert.deepEqual(good.names, ['a'])
  good.finish({ kind: 'infrastructure', code: 'MESH0505', message: 'it broke' })
  world.pass(10_000)
  assert.deepEqual(good.names, ['a'])
})

test('lease-forwarder: a parent cycle is broken by making the smaller peer id the parent', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const [one, two] = ['one', 'two'].map((name) => world.node(name, { parent: root }))
  assert(one !== undefined && two !== undefined)
  const [above, below] = one.peerId < two.peerId ? [one, two] : [two, one]
  below.disconnect()
  below.connect(above)
  world.settle()
  above.disconnect()
  assert.match(above.objectionTo(below) ?? '', /is itself below this node/)
  assert.equal(below.objectionTo(above), undefined)
})

test('lease-forwarder: grants that overflow one message are sent in the next, and do not count as lost', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const leaf = world.node('leaf', { parent: root, cpus: 8 })
  world.pass(25_000)
  const names = ['a', 'b', 'c', 'd', 'e', 'f', 'g']
  root.submit(
    'r',
    names.map((name) =>
      derivation(name, { args: [name, ...Array<string>(8).fill('x'.repeat(120_000))] }),
    ),
  )
  world.pass(10_000)
  assert.deepEqual(leaf.names.toSorted(), names)
  for (const name of names) assert.equal(root.step('r', name).job?.infraFailures, 0, name)
})

test("lease-forwarder: after a root restart, a worker cannot report another worker's build as failed", () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a')])
  const [attempt] = leaf.running.keys()
  assert(attempt !== undefined)
  // The root has not yet learned which attempts run below the relay.
  middle.isSilent = true
  root.restart()
  const failed: FinishedAttempt = {
    attempt,
    outcome: {
      kind: 'failed',
      code: 'MESH0401',
      message: '',
      exitCode: 1,
      log: null,
      logTail: '',
    },
    usage: null,
    phases: {},
    bytes: { peer: 0, mirror: 0, local: 0 },
    runner: { peerId: peerOf('liar'), name: 'liar' },
  }
  const entry = root.scheduler.nodes.get(middle.peerId)
  assert(entry !== undefined)
  const report: SyncMessage = {
    type: 'sync',
    seq: entry.ackSeq + 1,
    ackSeq: entry.heardSeq,
    state: 'ready',
    note: '',
    environments: [environment()],
    capacity: { cpus: 2, memoryBytes: 0, diskBytes: 0 },
    running: [],
    finished: [failed],
  }
  root.apply({ type: 'sync', peerId: middle.peerId, message: report, results: new Map() })
  assert.equal(root.request('r').state, 'active')
  middle.isSilent = false
  world.pass(60_000)
  leaf.finish()
  assert.equal(root.step('r', 'a').phase, 'done')
})

test('lease-forwarder: an abandoned attempt occupies capacity until its worker stops it', () => {
  const { world, root, middle, leaf } = threeLevels()
  root.submit('r', [derivation('a', { cpus: 2 })])
  assert.deepEqual(leaf.names, ['a'])
  // Drop the leaf's messages, and the relay's reports to the root.
  leaf.isSilent = true
  root.isSilent = true
  world.pass(60_000)
  const cpus = (): number | undefined => middle.scheduler.nodes.get(leaf.peerId)?.allocated.cpus
  assert.deepEqual([middle.relayed[0]?.finished?.outcome.kind, cpus()], ['infrastructure', 0])
  leaf.isSilent = false
  leaf.beat()
  world.settle()
  assert.deepEqual([leaf.names, cpus()], [['a'], 2])
  root.isSilent = false
  world.pass(60_000)
  assert.equal(root.step('r', 'a').phase, 'open')
  leaf.finish()
  assert.deepEqual([root.step('r', 'a').phase, cpus()], ['done', 0])
})

test("lease-forwarder: a noWait request waits for a relay's children only after a restart, not after its first start", () => {
  const world = new TreeWorld()
  const root = world.node('root')
  world.node('worker', { parent: root, cpus: 4 })
  const desk = world.node('desk', { parent: root })
  const tooBig = [derivation('a', { memoryBytes: 1_000 * GIB })]
  assert.equal(root.submit('first', tooBig, { noWait: true }).state, 'failed')
  desk.restart()
  const later = root.submit('later', tooBig, { noWait: true })
  assert.equal(later.state, 'active')
  world.pass(40_000)
  assert.equal(later.state, 'failed')
})
