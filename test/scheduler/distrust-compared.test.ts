/** Tests how revoking a node affects verified jobs, audits and userlands, also across a restart. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { derivation, environment } from './samples.ts'
import { finish, listed, make, makerOf, revoke } from './revocations.ts'
import { World, type WorldNode } from './world.ts'

const twice = (name: string, after: readonly string[] = []) =>
  derivation(name, { after, run: { verify: 2 } })

const voters = (world: World, request: string, name: string): string[] =>
  world.step(request, name).job?.votes.map(({ node }) => node.name) ?? []

function busy(world: World): WorldNode[] {
  for (const node of world.nodes) if (node.isConnected) node.take()
  return world.nodes.filter(({ names }) => names.length > 0)
}

test("distrust: a revoked node's vote is discarded, and another node builds the job", () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('r', [twice('a')])
  assert.deepEqual(busy(world), [bad, good])
  bad.build()
  assert.deepEqual(voters(world, 'r', 'a'), ['bad'])
  const late = world.node('late')
  revoke(world, bad)
  world.pass(2_000)
  assert.deepEqual(busy(world), [good, late])
  good.build()
  assert.equal(world.request('r').state, 'active')
  late.build()
  assert.equal(world.request('r').state, 'done')
  assert.deepEqual(voters(world, 'r', 'a'), ['good', 'late'])
})

test("distrust: a job whose matching results included a revoked node's is verified again", () => {
  for (const isFirst of [true, false]) {
    const world = new World()
    const [bad, good] = [world.node('bad'), world.node('good')]
    world.submit('r', [twice('a'), derivation('b', { after: ['a'], cpus: 8 })])
    busy(world)
    for (const node of isFirst ? [bad, good] : [good, bad]) node.build()
    assert.equal(world.step('r', 'a').agreed, 2)
    const { grantCount } = world
    revoke(world, bad)
    assert.deepEqual(listed(world, bad), ['r: a / '])
    // The last voter's result is cached. If that voter is trusted, the result counts as one vote.
    assert.deepEqual(voters(world, 'r', 'a'), isFirst ? ['good'] : [])
    world.node('late')
    world.pass(2_000)
    world.buildAll()
    assert.deepEqual(voters(world, 'r', 'a').toSorted(), ['good', 'late'])
    assert.equal(world.grantCount, grantCount + (isFirst ? 1 : 2))
    assert.equal(world.step('r', 'a').agreed, 2)
    assert.equal(world.scheduler.state.comparisons.agreements.size, 1)
  }
})

test('distrust: a job built twice for comparison switches architecture if only a revoked node had the first one', () => {
  const world = new World()
  const arm = environment({ system: 'aarch64-linux' })
  const bad = world.node('bad', { environments: [arm] })
  const hosts = ['aarch64-linux', 'x86_64-linux']
  world.submit('r', [derivation('a', { hosts, run: { verify: 2 } })])
  bad.take()
  bad.build()
  const others = [world.node('one'), world.node('two')]
  assert.deepEqual(busy(world), [])
  revoke(world, bad)
  world.pass(1_500)
  assert.deepEqual(busy(world), others)
})

test('distrust: votes cast before the revocation time stay valid', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('r', [twice('a')])
  busy(world)
  bad.build()
  world.pass(1_000)
  revoke(world, bad, { sinceWall: world.eventTime.wallMs })
  good.build()
  assert.equal(world.request('r').state, 'done')
  assert.deepEqual(voters(world, 'r', 'a'), ['bad', 'good'])
})

test('distrust: results of a revoked node are not audited', () => {
  const world = new World()
  world.auditShare = 1
  world.restart()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('r', [derivation('a'), derivation('b')])
  make(world, bad, 'a', 'b')
  good.state = 'ready'
  world.pass(6_000)
  assert.equal(good.names.length, 1)
  revoke(world, bad)
  good.take()
  world.pass(20_000)
  assert.deepEqual(good.names, [])
  assert.equal(world.scheduler.audits.candidateCount, 0)
})

test('distrust: a request is no longer bound to a userland that only the revoked node had', () => {
  const world = new World()
  const bad = world.node('bad', { environments: [environment({ base: 'own' })] })
  world.submit('r', [
    derivation('a'),
    derivation('b', { after: ['a'] }),
    derivation('c', { cpus: 8 }),
  ])
  make(world, bad, 'a')
  const good = world.node('good', { cpus: 16 })
  assert.deepEqual(good.names, [], 'a request has one userland')
  revoke(world, bad)
  world.pass(5_000)
  assert.deepEqual(new Set(good.names), new Set(['a', 'c']))
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
})

test('distrust: the effects of a revocation survive a coordinator restart', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const graph = [derivation('a'), derivation('b', { after: ['a'] }), twice('v', ['b'])]
  world.submit('r', graph)
  world.submit('old', graph.slice(0, 2))
  make(world, bad, 'a')
  make(world, good, 'b')
  const look = () => ({
    listed: listed(world, bad),
    phases: [...world.request('r').steps.values()].map((step) => [
      step.phase,
      makerOf(world, step),
      step.distrust,
    ]),
    notices: world.request('r').notices,
  })
  world.restart()
  assert.equal(makerOf(world, world.step('r', 'a')), 'bad')
  revoke(world, bad)
  const before = look()
  assert.deepEqual(before.listed, ['old!: a / b', 'r: a / b'])
  world.restart()
  assert.deepEqual(look(), before)
  // A coordinator receives the revocation again at startup.
  revoke(world, bad)
  assert.deepEqual(look(), before)
  good.up()
  world.node('third')
  finish(world)
  assert.equal(world.request('r').state, 'done')
  assert.deepEqual(listed(world, bad), ['old!: a / b', 'r: a / b'])
})
