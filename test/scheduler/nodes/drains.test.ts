/** Tests draining nodes: which jobs finish, which are preempted, and which nodes are selected. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { DrainRequest } from '../../../src/wire/api/api.ts'
import type { DesiredStateMessage, DrainWire } from '../../../src/wire/work/work-messages.ts'
import { isSelected, parseSelector } from '../../../src/scheduler/match/selector.ts'
import { drainView, nodeStatusView } from '../../../src/scheduler/explain/node-status-view.ts'
import { derivation, environment, peerOf } from '../samples.ts'
import { World } from '../world.ts'

function drain(world: World, selector: string, more: Partial<DrainRequest> = {}): void {
  const order = { selector, reason: 'new kernel', deadlineMs: null, ...more }
  world.apply({ type: 'lever', lever: { kind: 'drain', order }, by: 'ann' })
}
function undrain(world: World, selector: string): void {
  world.apply({ type: 'lever', lever: { kind: 'undrain', selector }, by: 'ann' })
}

/** Delivers message `seq` with these drains from the already connected parent. */
function hearDrains(world: World, seq: number, drains: DrainWire[]): void {
  const nothing = { grants: [], limits: [], cancel: [], ack: [], tools: [] }
  const message: DesiredStateMessage = {
    type: 'desired',
    seq,
    ackSeq: 0,
    epoch: 1,
    ...nothing,
    drains,
  }
  world.apply({ type: 'orders', peerId: peerOf('parent'), message, sentAtMs: world.nowMs })
}

test('drains: a draining node finishes its running jobs and gets no new jobs', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a'), derivation('b')])
  node.take()
  drain(world, 'n1')
  assert.deepEqual([node.entry.state, node.entry.note], ['draining', 'new kernel (drained by ann)'])
  node.tell()
  node.build()
  assert.deepEqual([node.names, node.entry.state], [[], 'drained'])
  assert.equal(world.step('r', 'a').phase, 'done')
  world.pass(60_000)
  assert.deepEqual(node.names, [])
  undrain(world, 'n1')
  assert.equal(node.entry.state, 'ready')
  node.take()
  assert.deepEqual(node.names, ['b'])
})

test('drains: an unstarted job moves elsewhere immediately, without counting a failure', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a', { run: { retries: 0 } })])
  const other = world.node('n2')
  // The grant has been sent but not acknowledged.
  assert.equal(node.receive()?.grants.length, 1)
  drain(world, 'n1')
  other.take()
  assert.deepEqual(other.names, ['a'])
  const job = world.step('r', 'a').job
  assert.equal(job?.infraFailures, 0)
  assert.equal(job?.avoid.size, 0)
  assert.match(
    job?.attempts[0]?.error ?? '',
    /taken back from n1 before it began: it is drained by ann/,
  )
  other.build()
  assert.equal(world.request('r').state, 'done')
})

test('drains: an attempt that starts after its grant was withdrawn is cancelled', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  const other = world.node('n2')
  const grant = node.receive()?.grants[0]
  assert(grant !== undefined)
  drain(world, 'n1')
  other.take()
  node.running.set(grant.attempt.id, grant)
  node.tell()
  assert.deepEqual(node.attempts, [], 'it is not found again, but ended')
  assert.deepEqual(other.names, ['a'])
  assert.equal(node.entry.state, 'drained')
})

test('drains: jobs that still run at the deadline are preempted', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a', { run: { retries: 0 } })])
  node.take()
  drain(world, 'n1', { deadlineMs: 60_000 })
  const other = world.node('n2')
  world.pass(50_000)
  assert.deepEqual([node.names, other.names], [['a'], []])
  world.pass(15_000)
  assert.deepEqual([node.names, other.names], [[], ['a']])
  assert.equal(node.entry.state, 'drained')
  assert.match(
    world.step('r', 'a').job?.attempts[0]?.error ?? '',
    /taken back from n1 and its time for that is over: it is drained by ann: new kernel/,
  )
})

test('drains: a result that arrives after the deadline is still accepted', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  drain(world, 'n1', { deadlineMs: 10_000 })
  node.isSilent = true
  world.pass(12_000)
  node.isSilent = false
  node.build()
  assert.equal(world.request('r').state, 'done')
})

test('drains: a drain survives a restart and applies to nodes that join later', () => {
  const world = new World()
  drain(world, 'ci-*', { deadlineMs: 60_000 })
  world.pass(30_000)
  world.restart()
  const later = world.node('ci-7')
  world.submit('r', [derivation('a')])
  later.take()
  assert.deepEqual([later.names, later.entry.state], [[], 'drained'])
  const [active] = world.scheduler.drains.active()
  assert.equal(Math.round((active?.endMs ?? 0) - world.nowMs), 30_000)
  const other = world.node('dev-1')
  other.take()
  assert.deepEqual(other.names, ['a'])
})

test('drains: a deadline that passed while the coordinator was down is enforced when the node reconnects', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  drain(world, 'n1', { deadlineMs: 5_000 })
  world.isSyncing = true
  world.restart()
  world.nowMs += 10_000
  const other = world.node('n2')
  node.up()
  world.pass(1_000)
  assert.deepEqual([node.names, other.names], [[], ['a']])
})

test('drains: a drain is sent only to matching nodes, once durable, and is withdrawn by undrain', () => {
  const world = new World()
  const node = world.node('n1')
  const other = world.node('n2')
  world.isSyncing = false
  drain(world, 'n1', { deadlineMs: 10_000 })
  assert.deepEqual(node.receive()?.drains, [])
  world.isSyncing = true
  world.apply({ type: 'tick' })
  assert.deepEqual(
    node.receive()?.drains.map(({ selector, by, leftMs }) => [selector, by, leftMs]),
    [['n1', 'ann', 10_000]],
  )
  assert.deepEqual(other.receive()?.drains, [])
  undrain(world, 'n1')
  assert.deepEqual(node.receive()?.drains, [])
})

test("drains: a parent's drain applies until the parent withdraws it", () => {
  const world = new World()
  const node = world.node('n1')
  const above: DrainWire = {
    id: 'd-1',
    selector: 'role=worker',
    reason: 'move',
    by: 'bob',
    atWall: 1,
    leftMs: null,
  }
  world.apply({ type: 'uplink-up', peerId: peerOf('parent'), boot: '1' })
  hearDrains(world, 1, [above])
  assert.equal(node.entry.state, 'drained')
  assert.deepEqual(node.receive()?.drains.length, 1)
  world.submit('r', [derivation('a')])
  node.take()
  assert.deepEqual(node.names, [])
  hearDrains(world, 2, [])
  world.pass(1_000)
  assert.deepEqual(node.names, ['a'])
})

test('drains: a name selects all nodes with that name, and a peer id selects only one', () => {
  const world = new World()
  const [first, second] = [world.node('n1'), world.node('n2')]
  world.apply({
    type: 'node-up',
    record: { ...second.entry.record, name: 'n1' },
    version: { mesh: '0', protocols: [] },
    boot: '1',
  })
  drain(world, 'n1')
  assert.deepEqual([first.entry.state, second.entry.state], ['drained', 'drained'])
  undrain(world, 'n1')
  drain(world, peerOf('n2').slice(0, 20))
  assert.deepEqual([first.entry.state, second.entry.state], ['ready', 'drained'])
})

test('drains: a noWait request does not fail while its only matching node is drained', () => {
  const world = new World()
  world.node('n1')
  drain(world, 'n1')
  world.submit('r', [derivation('a')], { noWait: true })
  world.pass(60_000)
  assert.equal(world.request('r').state, 'active')
  undrain(world, 'n1')
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
})

test('drains: repeating a drain is idempotent, and a new deadline replaces the old one', () => {
  const world = new World()
  world.node('n1')
  drain(world, 'n1')
  const count = world.facts.length
  drain(world, 'n1')
  assert.equal(world.facts.length, count)
  drain(world, 'n1', { deadlineMs: 1_000 })
  assert.equal(world.scheduler.drains.active().length, 1)
  undrain(world, 'n1')
  undrain(world, 'n1')
  assert.deepEqual(world.scheduler.drains.active(), [])
})

test('drains: among overlapping drains, the earliest deadline wins', () => {
  const world = new World()
  const node = world.node('n1')
  drain(world, 'n*', { reason: 'long' })
  drain(world, 'n1', { reason: 'short', deadlineMs: 1_000 })
  assert.match(world.scheduler.drains.of(node.entry)?.reason ?? '', /short/)
  undrain(world, 'n1')
  assert.equal(node.entry.state, 'drained')
  assert.match(world.scheduler.drains.of(node.entry)?.reason ?? '', /long/)
})

test('drains: the view shows the operator, reason, deadline and running jobs', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  drain(world, 'n1', { deadlineMs: 60_000 })
  world.pass(10_000)
  const [active] = world.scheduler.drains.active()
  assert(active !== undefined)
  const view = drainView(world.scheduler, active, world.eventTime)
  assert.deepEqual([view.by, view.reason, view.nodes.length], ['ann', 'new kernel', 1])
  assert.deepEqual(view.nodes[0]?.running, [
    { job: world.step('r', 'a').id, name: 'a', forMs: 10_000 },
  ])
  const standing = nodeStatusView(world.scheduler, node.entry, world.eventTime)
  assert.equal(standing.running, 1)
  assert.equal(standing.drain?.deadline, view.deadline)
  assert.equal(Date.parse(view.deadline ?? '') - world.eventTime.wallMs, 50_000)
})

test('drains: a drained node shows as lost while offline, and as drained when it returns', () => {
  const world = new World()
  const node = world.node('n1')
  drain(world, 'n1')
  node.down()
  assert.equal(node.entry.state, 'lost')
  node.up()
  assert.equal(node.entry.state, 'drained')
})

test('selector: matches nodes by name, role, system, feature and label', () => {
  const world = new World()
  const { entry } = world.node('ci-1', {
    roles: ['worker', 'store'],
    environments: [environment({ system: 'aarch64-linux', features: ['kvm'], base: 'b' })],
  })
  const matches = (text: string): boolean => isSelected(parseSelector(text), entry)
  for (const text of [
    'ci-1',
    'ci-*',
    '*',
    'name=ci-?',
    'role=store',
    'system=aarch64-linux',
    'system=aarch64-*',
    'feature=kvm',
    'label=userland-b',
    'role=worker, feature=kvm',
    peerOf('ci-1'),
    `peer=${peerOf('ci-1').slice(0, 16)}`,
  ])
    assert.equal(matches(text), true, text)
  for (const text of [
    'ci',
    'ci-2',
    'CI-1',
    'role=root',
    'system=x86_64-linux',
    'feature=gpu',
    'role=worker,feature=gpu',
    peerOf('ci-2'),
  ])
    assert.equal(matches(text), false, text)
  for (const text of ['', ',', 'role=', 'color=red', 'ci-1,'])
    assert.throws(() => parseSelector(text), { code: 'MESH0002' }, text)
})

test('drains: journal compaction keeps only active drains', () => {
  const world = new World()
  drain(world, 'n1')
  drain(world, 'n1', { deadlineMs: 60_000 })
  drain(world, 'n2')
  undrain(world, 'n2')
  const { nodeFacts } = world.scheduler.state
  const kept = world.facts.filter(
    (fact) => (fact.type === 'drained' || fact.type === 'undrained') && nodeFacts.needs(fact),
  )
  assert.equal(kept.length, 1)
  const replayed = new World()
  for (const fact of kept) replayed.scheduler.replay(fact)
  const drainsOf = ({ scheduler }: World): unknown =>
    [...scheduler.state.nodeFacts.drains.values()].map(({ factSeq: _factSeq, ...rest }) => rest)
  assert.deepEqual(drainsOf(replayed), drainsOf(world))
})
