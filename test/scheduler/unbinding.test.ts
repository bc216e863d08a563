/** Tests that a request is unbound from a userland that no node offers and that none of its results use. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { waitExplanationView, waitReasonOf } from '../../src/scheduler/explain/views.ts'
import { revoke } from './revocations.ts'
import { derivation, environment, sha } from './samples.ts'
import { TreeWorld } from './tree-world.ts'
import { missing, World, type WorldNode } from './world.ts'

const debian = environment({ base: 'debian' })
const fedora = environment({ base: 'fedora' })
/** Maximum time until the next sweep. */
const SWEEP_MS = 5_000

/** Drains the node and hands back its running attempts. */
function drain(node: WorldNode): void {
  node.state = 'draining'
  node.tell()
  for (const id of node.attempts) node.finish({ kind: 'cancelled', isHandedBack: true }, id)
}

const countOf = (world: World, type: string): number =>
  world.facts.filter((fact) => fact.type === type).length

test('a job handed back by a drained node below a relay can run on a node with a different userland', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const middle = world.node('middle', { parent: root })
  const old = world.node('old', { parent: middle, cpus: 2, environment: debian })
  world.pass(25_000)
  root.submit('r', [derivation('a')])
  assert.deepEqual(old.names, ['a'])
  const next = world.node('next', { parent: middle, cpus: 2, environment: fedora })
  const order = { selector: 'old', reason: '', deadlineMs: 0 }
  root.apply({ type: 'lever', by: 'ann', lever: { kind: 'drain', order } })
  world.settle()
  world.pass(SWEEP_MS + 1_000)
  assert.deepEqual([old.names, next.names], [[], ['a']])
})

test('a request does not switch userland while the only node with its userland is briefly offline below a relay', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const middle = world.node('middle', { parent: root })
  const old = world.node('old', { parent: middle, cpus: 2, environment: debian })
  world.pass(25_000)
  root.submit('r', [derivation('a'), derivation('b', { after: ['a'] })])
  const next = world.node('next', { parent: middle, cpus: 2, environment: fedora })
  old.finish()
  old.finish({ kind: 'refused', reason: 'no', scope: 'job', forMs: 1_000 })
  old.disconnect()
  world.pass(60_000)
  assert.deepEqual(next.names, [])
  // The relay keeps reporting a machine for ten minutes after it has left.
  world.pass(10 * 60_000)
  assert.deepEqual(next.names, ['a'])
})

test('a job moves to a node with another userland if its first node cannot download an input', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian], isOpen: false })
  world.submit('r', [derivation('a', { sources: ['x'] })])
  one.take()
  const grant = one.grantOf('a')
  const entry = world.node('entry', { environments: [] })
  const input = grant.action.inputs[0]?.[1]
  assert(input?.kind === 'file')
  world.holders.set(input.digest, new Set([entry.peerId]))
  const two = world.node('n2', { environments: [fedora] })
  one.finish(missing(grant, 'in0'))
  world.pass(SWEEP_MS)
  assert.deepEqual([one.names, two.names], [[], ['a']])
})

test('a request cannot switch userland while it has a vote, unless the node that voted is revoked', () => {
  const world = new World()
  const [bad, good, late] = [
    world.node('bad', { environments: [debian] }),
    world.node('good', { environments: [debian] }),
    world.node('late', { environments: [debian] }),
  ]
  world.submit('r', [derivation('a', { run: { verify: 3 } })])
  for (const node of [bad, good, late]) node.take()
  drain(late)
  bad.build()
  good.build()
  good.state = 'draining'
  good.tell()
  const others = ['v1', 'v2', 'v3'].map((name) => world.node(name, { environments: [fedora] }))
  const names = (): string[] => others.flatMap((node) => node.names)
  revoke(world, bad)
  world.pass(SWEEP_MS)
  assert.deepEqual(names(), [])
  revoke(world, good)
  world.pass(SWEEP_MS)
  assert.deepEqual(names(), ['a', 'a', 'a'])
})

test('after a request switches userland, a queued job waits until its input is rebuilt on the new one', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian], cpus: 1 })
  const request = world.submit('r', [
    derivation('a', { outputs: ['o1', 'o2'] }),
    derivation('b', { after: ['a.o1'] }),
    derivation('c', { after: ['a.o2'], cpus: 8 }),
  ])
  one.take()
  one.build()
  const old = world.step('r', 'a').outputs?.['o2']
  one.state = 'draining'
  one.finish(missing(one.grantOf('b'), 'in0'))
  const two = world.node('n2', { environments: [fedora], cpus: 16 })
  world.pass(SWEEP_MS)
  assert.deepEqual(two.names, ['a'])
  world.buildAll()
  assert.equal(request.state, 'done')
  const { job, outputs } = world.step('r', 'c')
  assert.notDeepEqual(job?.resolved.inputs['in0'], old)
  assert.notEqual(outputs, undefined)
})

test("revoking the only node with a request's userland lets all the request's waiting jobs move to another userland", () => {
  const world = new World()
  const bad = world.node('bad', { environments: [debian] })
  const request = world.submit('r', [derivation('a'), derivation('c', { cpus: 8 })])
  bad.take()
  bad.state = 'draining'
  bad.build(bad.grantOf('a').attempt.id)
  const target = { request: request.wire.id, derivation: 'a' }
  world.apply({ type: 'lever', by: 'ann', lever: { kind: 'hold', target, reason: '' } })
  const good = world.node('good', { cpus: 16, environments: [fedora] })
  assert.deepEqual(good.names, [])
  revoke(world, bad)
  world.pass(SWEEP_MS)
  assert.deepEqual(good.names, ['c'])
})

test('a request does not switch userland when its node refuses one job after another', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a'), derivation('b'), derivation('c')])
  for (let round = 0; round < 3; round += 1) {
    node.take()
    node.finish({ kind: 'refused', reason: 'no', scope: 'job', forMs: 60_000 })
  }
  assert.deepEqual([countOf(world, 'granted'), countOf(world, 'bound')], [3, 1])
})

test('a request can switch userland for one architecture even if it has results for another', () => {
  const world = new World()
  const [x86, arm] = [debian, environment({ base: 'debian', system: 'aarch64-linux' })]
  const other = world.node('x', { environments: [x86] })
  const one = world.node('a1', { environments: [arm] })
  world.submit('r', [derivation('x'), derivation('a', { system: 'aarch64-linux' })])
  other.take()
  other.build()
  one.take()
  drain(one)
  const two = world.node('a2', { environments: [{ ...fedora, system: 'aarch64-linux' }] })
  world.pass(SWEEP_MS)
  assert.deepEqual(two.names, ['a'])
  assert.deepEqual([...world.request('r').bindings.keys()].toSorted(), [
    'aarch64-linux',
    'x86_64-linux',
  ])
})

test('a --no-wait request that is about to switch userland does not fail, and mesh why suggests no manual fix', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian] })
  world.submit('r', [derivation('a')], { noWait: true })
  one.take()
  const two = world.node('n2', { environments: [fedora] })
  one.environments = [environment({ base: 'other' })]
  one.state = 'draining'
  one.restart()
  world.nowMs += 1_000
  world.apply({ type: 'tick' })
  const step = world.step('r', 'a')
  const reason = waitReasonOf(world.scheduler, step, world.nowMs)
  assert.match(reason?.text ?? '', /nothing was built with it yet, so another will be used/)
  const why = waitExplanationView(world.scheduler, step, world.eventTime, undefined)
  assert.deepEqual([why.class, why.closest, why.fixes], ['retry', null, []])
  world.pass(SWEEP_MS)
  assert.deepEqual(two.names, ['a'])
})

test("a request's switch to another userland survives a coordinator restart, even with an older version's journal", () => {
  for (const isOld of [false, true]) {
    const world = new World()
    const one = world.node('n1', { environments: [debian] })
    world.submit('r', [derivation('a'), derivation('b', { after: ['a'] })])
    one.take()
    drain(one)
    const two = world.node('n2', { environments: [fedora] })
    world.pass(SWEEP_MS)
    assert.equal(countOf(world, 'unbound'), 1)
    const before = [...world.request('r').bindings]
    if (isOld) {
      const kept = world.facts.filter(({ type }) => type !== 'unbound')
      world.facts.splice(0, Infinity, ...kept)
      world.syncedSeq = kept.length
    }
    world.restart()
    assert.deepEqual([...world.request('r').bindings], before)
    two.up()
    world.buildAll()
    assert.equal(world.request('r').state, 'done')
  }
})

test('a --no-wait request switches userland instead of failing when a restarted coordinator finishes recovery', () => {
  const world = new World()
  const one = world.node('n1', { environments: [{ ...fedora, tools: { flex: null } }] })
  world.restart()
  one.up()
  const parts = [derivation('a'), derivation('b', { tools: ['flex'] })]
  const request = world.submit('r', parts, { noWait: true })
  one.take()
  one.build()
  const two = world.node('n2', { environments: [{ ...debian, tools: { flex: sha('1') } }] })
  assert.deepEqual([world.step('r', 'a').phase, two.names], ['done', []])
  // The recovery ends without a sweep, and the only node that has the program loses its connection.
  world.nowMs += 31_000
  two.down()
  assert.equal(request.state, 'active')
  two.up()
  world.pass(60_000)
  world.buildAll()
  assert.deepEqual([request.state, countOf(world, 'retried')], ['done', 1])
})

test('a running job for any system keeps its request bound to the userland of its worker', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian], cpus: 1 })
  world.submit('r', [{ ...derivation('a'), system: 'any' }])
  one.take()
  world.submit('s', [{ ...derivation('a'), system: 'any' }, derivation('b')])
  one.state = 'draining'
  one.tell()
  const two = world.node('n2', { environments: [fedora] })
  world.pass(SWEEP_MS)
  assert.deepEqual([countOf(world, 'unbound'), two.names], [0, []])
  one.build()
  assert.equal(world.request('r').state, 'done')
})
