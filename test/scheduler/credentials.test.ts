/** Tests when builds that use credentials are shared between requests and cached. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { peerOf, derivation, type DerivationOptions } from './samples.ts'
import { teach } from './teach.ts'
import { TreeWorld } from './tree-world.ts'
import { liveOf, missing, World } from './world.ts'

type Run = NonNullable<DerivationOptions['run']>

const upload = (run: Run = { credentials: ['token'] }, name = 'upload') =>
  derivation(name, { args: ['upload'], run })

test('credentials: a result built with a credential is private to its request', () => {
  const world = new World()
  const node = world.node('n1')
  const first = world.submit('first', [upload(), derivation('after', { after: ['upload'] })])
  world.buildAll()
  assert.equal(first.state, 'done')
  assert.equal(world.grantCount, 2)
  assert.deepEqual(
    [...world.cache.keys()],
    [world.step('first', 'after').key],
    'what was made of it without a secret is kept',
  )

  world.submit('second', [upload(), derivation('after', { after: ['upload'] })])
  node.take()
  assert.deepEqual(node.names, ['upload'])
  world.buildAll()
  assert.deepEqual(
    ['upload', 'after'].map((name) => world.step('second', name).cached),
    [false, true],
  )
  assert.equal(world.grantCount, 3)
})

test('credentials: cached results are used only with run.cache', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('plain', [upload({})])
  node.take()
  const grant = node.grantOf('upload')
  node.build()
  const results = [...world.cache.values()].flat()
  assert.equal(results[0]?.jobKey, grant.attempt.job.key)
  world.submit('own', [upload()])
  world.apply({ type: 'found', results })
  node.take()
  assert.deepEqual(node.names, ['upload'])
  world.submit('cached', [upload({ credentials: ['token'], cache: true })])
  assert.equal(world.step('cached', 'upload').cached, true)
})

test('credentials: an uncached job that uses credentials is deduplicated within a request, but not across requests', () => {
  const world = new World()
  world.submit('r1', [upload(), upload(undefined, 'twin')])
  world.submit('r2', [upload()])
  const node = world.node('n1')
  assert.deepEqual(node.names, ['upload', 'upload'])
  // The cancelled request's attempt is still running, but no other request may share it.
  world.cancel('r2')
  world.submit('r3', [upload()])
  node.take()
  assert.equal(world.grantCount, 3)
  assert.notEqual(world.step('r3', 'upload').job, world.step('r2', 'upload').job)
})

test('credentials: with run.cache, requests that name the same credentials share a run', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  const cached = (...credentials: string[]) => [upload({ credentials, cache: true })]
  world.submit('r1', cached('token', 'key'))
  node.take()
  world.submit('same', cached('key', 'token'))
  assert.equal(world.grantCount, 1)
  world.submit('fewer', cached('token'))
  world.submit('none', [upload({})])
  world.submit('private', [upload({ credentials: ['token', 'key'] })])
  node.take()
  assert.equal(world.grantCount, 4)
  assert.deepEqual(
    [...node.running.values()].map(({ attempt }) => attempt.job.credentials),
    [['key', 'token'], ['token'], [], ['key', 'token']],
  )
  world.buildAll()
  world.submit('later', cached('token'))
  assert.equal(world.step('later', 'upload').cached, true)
})

test('credentials: run.cache = false disables caching for a job without credentials too', () => {
  const world = new World()
  world.node('n1')
  for (const request of ['r1', 'r2']) {
    world.submit(request, [upload({ cache: false })])
    world.buildAll()
  }
  assert.equal(world.grantCount, 2)
  assert.equal(world.cache.size, 0)
})

test('credentials: a job with credentials stays unshared after a coordinator restart, and its lost output is rebuilt', () => {
  const world = new World()
  const node = world.node('n1')
  const graph = [upload(), derivation('after', { after: ['upload'] })]
  world.submit('r', graph)
  node.take()
  world.restart()
  assert.equal(world.step('r', 'upload').job?.isPrivate, true)
  node.up()
  node.build()
  const grant = node.grantOf('after')
  node.finish(missing(grant, 'in0'), grant.attempt.id)
  assert.deepEqual(node.names, ['upload'])
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
  assert.equal(world.step('r', 'upload').rewinds, 1)
})

test('credentials: the reproducibility check of a job with credentials is not reused by other requests', () => {
  const world = new World()
  for (const name of ['n1', 'n2', 'n3', 'n4']) world.node(name)
  for (const [at, request] of ['r1', 'r2'].entries()) {
    world.submit(request, [upload({ credentials: ['token'], verify: 2 })])
    world.buildAll()
    assert.equal(world.step(request, 'upload').agreed, 2)
    assert.equal(world.grantCount, 2 * (at + 1))
  }
  assert.equal(world.cache.size, 0)
  assert.equal(world.scheduler.state.comparisons.agreements.size, 0)
})

test('credentials: a job with credentials is never run speculatively or audited', () => {
  const world = new World()
  world.auditShare = 1
  world.restart()
  const slow = world.node('slow', { speed: 1 })
  teach(world, [upload()], 20_000)
  world.submit('r', [upload()])
  slow.take()
  const fast = world.node('fast', { speed: 2 })
  world.pass(120_000)
  assert.equal(liveOf(world.step('r', 'upload')).length, 1)
  slow.build()
  world.submit('cached', [upload({ credentials: ['token'], cache: true })])
  world.buildAll()
  const { grantCount } = world
  world.pass(60_000)
  assert.deepEqual([fast.names, slow.names], [[], []])
  assert.equal(world.grantCount, grantCount)
})

test('credentials: a relayed lease keeps the credential names', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const middle = world.node('middle', { parent: root })
  const leaf = world.node('leaf', { parent: middle, cpus: 2 })
  world.pass(25_000)
  root.submit('r', [upload({ credentials: ['token', 'key', 'token'] }), derivation('plain')])
  const named = [...leaf.running.values()].map(({ name, credentials }) => [name, credentials])
  assert.deepEqual(Object.fromEntries(named), { plain: undefined, upload: ['key', 'token'] })
  assert.equal(root.step('r', 'upload').job?.attempts[0]?.node.peerId, peerOf('middle'))
})
