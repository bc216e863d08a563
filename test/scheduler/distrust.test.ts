/** Tests revoking a node: its running jobs move elsewhere, and its results and their dependents are rebuilt. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobsRestartedByRevocation } from '../../src/scheduler/explain/revocation-view.ts'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { CLOCK_SKEW_MS_MAX } from '../../src/wire/trust/handshake.ts'
import { derivation, fileEntry } from './samples.ts'
import { finish, listed, make, makeOf, makerOf, revoke } from './revocations.ts'
import { liveOf, missing, World } from './world.ts'

const chain = [
  derivation('a'),
  derivation('b', { after: ['a'] }),
  derivation('c', { after: ['b'] }),
]
/** `chain` with an extra step, which keeps the request active. */
const longChain = [...chain, derivation('d', { after: ['c'] })]

/** Returns the node that built each step, in graph order, with `-` for an unbuilt step. */
const makers = (world: World, request: string): string =>
  [...world.request(request).steps.values()].map((step) => makerOf(world, step) ?? '-').join(' ')

test("distrust: a revoked node's job moves elsewhere immediately, without counting a failure", () => {
  const world = new World()
  const bad = world.node('bad')
  world.submit('r', [derivation('a', { run: { retries: 0 } })])
  bad.take()
  const [attempt] = liveOf(world.step('r', 'a'))
  assert(attempt !== undefined)
  const good = world.node('good')
  revoke(world, bad)
  good.take()
  assert.deepEqual(good.names, ['a'])
  assert.deepEqual([attempt.state, attempt.cause], ['lost', 'revoked'])
  assert.match(attempt.error ?? '', /taken back from bad: it was revoked by ann/)
  assert.equal(world.step('r', 'a').job?.infraFailures, 0)
  assert.deepEqual(jobsRestartedByRevocation(world.scheduler.state, bad.peerId), [
    { job: world.step('r', 'a').id, name: 'a' },
  ])
  good.build()
  assert.equal(world.request('r').state, 'done')
})

test('distrust: a node that is revoked after it was stopped is listed as revoked', () => {
  const world = new World()
  const bad = world.node('bad')
  bad.state = 'draining'
  bad.tell()
  bad.down()
  assert.equal(bad.entry.note, 'it was stopped')
  revoke(world, bad)
  assert.equal(bad.entry.note, 'revoked by ann')
})

test("distrust: a revoked node's late result is ignored, whether direct or relayed", () => {
  const world = new World()
  const bad = world.node('bad')
  world.submit('r', [derivation('a')])
  bad.take()
  const [id = ''] = bad.attempts
  const node = { peerId: bad.peerId, name: 'bad' }
  world.apply({ type: 'revoked', node, by: 'ann', sinceWall: 0, rebuild: false })
  bad.build(id)
  const finished = bad.finished.get(id)
  assert(finished !== undefined)
  assert.equal(bad.entry.state, 'lost')
  assert.deepEqual([world.step('r', 'a').phase, liveOf(world.step('r', 'a'))], ['open', []])
  // A relay reports the same result.
  const relay = world.node('relay', { environments: [] })
  relay.finished.set(id, { ...finished, runner: node })
  relay.sync()
  assert.equal(world.step('r', 'a').phase, 'open')
})

test('distrust: a cache lookup that began before the revocation does not yield the revoked result', () => {
  const world = new World()
  const bad = world.node('bad')
  world.submit('first', [derivation('a')])
  bad.take()
  bad.build()
  world.isAnswering = false
  world.submit('second', [derivation('a')])
  revoke(world, bad)
  world.answer()
  assert.deepEqual([world.step('second', 'a').phase, bad.isConnected], ['open', false])
  world.apply({ type: 'found', results: [...world.cache.values()].flat() })
  assert.equal(world.step('second', 'a').phase, 'open')
  world.isAnswering = true
  world.node('good')
  world.buildAll()
  assert.equal(makers(world, 'second'), 'good')
})

test("distrust: only a revoked node's results and their dependents are rebuilt", () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const request = world.submit('r', [...longChain, derivation('x')])
  make(world, bad, 'a')
  make(world, good, 'b', 'x')
  make(world, bad, 'c')
  assert.equal(makers(world, 'r'), 'bad good bad - good')
  const { outputs } = world.step('r', 'x')
  revoke(world, bad)
  assert.deepEqual(
    [...request.steps.values()].map(({ phase }) => phase),
    ['open', 'blocked', 'blocked', 'blocked', 'done'],
  )
  assert.equal(world.step('r', 'x').outputs, outputs)
  assert.match(
    request.notices.join('\n'),
    /bad was revoked by ann: what it made, and what was built from that, is built again: a, b, c$/,
  )
  finish(world)
  assert.equal(request.state, 'done')
  assert.equal(makers(world, 'r'), 'good good good good good')
  assert.deepEqual(listed(world, bad), ['r: a c / b'])
})

test('distrust: if the rebuilt output is identical, dependents built by trusted nodes are cache hits', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('r', longChain)
  make(world, bad, 'a')
  make(world, good, 'b', 'c')
  const { grantCount } = world
  revoke(world, bad)
  make(world, good, 'a')
  assert.equal(makers(world, 'r'), 'good good good -')
  assert.deepEqual(
    ['a', 'b', 'c'].map((name) => world.step('r', name).cached),
    [false, true, true],
  )
  assert.equal(world.grantCount, grantCount + 1)
})

test('distrust: results from before the revocation time stay valid in requests and in the cache', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('r', longChain)
  make(world, bad, 'a')
  // The node's clock may be behind by up to `CLOCK_SKEW_MS_MAX`.
  world.pass(CLOCK_SKEW_MS_MAX + 1_000)
  const sinceWall = world.eventTime.wallMs
  make(world, bad, 'b')
  make(world, good, 'c')
  revoke(world, bad, { sinceWall })
  assert.equal(makers(world, 'r'), 'bad - - -')
  world.submit('later', chain)
  assert.equal(makers(world, 'later'), 'bad - -')
  assert.deepEqual(listed(world, bad, sinceWall), ['r: b / c'])
  finish(world)
  assert.equal(makers(world, 'r'), 'bad good good good')
})

test('distrust: revoking a node again invalidates more results only if the revocation is backdated further', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('r', longChain)
  make(world, bad, 'a')
  world.pass(10_000)
  const { wallMs: sinceWall } = world.eventTime
  make(world, bad, 'b')
  revoke(world, bad, { sinceWall })
  make(world, good, 'b')
  revoke(world, bad, { sinceWall: sinceWall + 1_000 })
  assert.equal(makers(world, 'r'), 'bad good - -')
  revoke(world, bad)
  assert.equal(makers(world, 'r'), '- - - -')
  assert.equal(world.scheduler.state.nodeFacts.revoked.get(bad.peerId)?.sinceWall, 0)
})

test('distrust: a running job with a revoked input is cancelled in every request that shares it', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const graph = (name: string) => [derivation('a'), derivation(name, { after: ['a'] })]
  world.submit('first', graph('b'))
  make(world, bad, 'a')
  // These requests get `a` from the cache.
  world.submit('same', graph('b'))
  world.submit('own', graph('c'))
  good.state = 'ready'
  good.tell()
  assert.deepEqual(good.names.toSorted(), ['b', 'c'])
  const jobs = [world.step('first', 'b').job, world.step('own', 'c').job]
  assert.equal(world.step('same', 'b').job, jobs[0])
  revoke(world, bad)
  good.take()
  assert.deepEqual(good.names, ['a'])
  assert.deepEqual(
    jobs.map((job) => job?.phase),
    ['closed', 'closed'],
  )
  finish(world)
  for (const name of ['first', 'same', 'own']) {
    assert.equal(world.request(name).state, 'done')
    assert.equal(makers(world, name), 'good good')
  }
  assert.deepEqual(listed(world, bad), ['own: a / c', 'same: a / b', 'first: a / b'])
})

test('distrust: dependents of a revoked output are rebuilt even if that output has since been replaced', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const after = (name: string, ...from: string[]) => derivation(name, { after: from })
  const request = world.submit('r', [
    after('a'),
    after('b', 'a'),
    after('c', 'b'),
    after('x', 'a'),
    after('y', 'x', 'c'),
  ])
  make(world, bad, 'a')
  make(world, good, 'b', 'c')
  good.state = 'ready'
  good.tell()
  // `a` is lost and rebuilt with a different output. `b` and `c` still derive from the first output.
  const { attempt } = good.grantOf('x')
  good.finish(missing(good.grantOf('x'), 'in0'), attempt.id)
  good.build(good.grantOf('a').attempt.id, 'other')
  good.state = 'draining'
  good.tell()
  assert.equal(makers(world, 'r'), 'good good good - -')
  revoke(world, bad)
  assert.deepEqual(
    [...request.steps.values()].map(({ phase }) => phase),
    ['done', 'open', 'blocked', 'open', 'blocked'],
  )
  assert.deepEqual(listed(world, bad), ['r:  / b c'])
})

test('distrust: an invalidated step is skipped if its input can no longer be built', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const graph = [
    derivation('p'),
    derivation('q'),
    derivation('x', { after: ['p', 'q'] }),
    derivation('z', { after: ['p'] }),
    derivation('last', { after: ['x'] }),
  ]
  world.submit('r', graph, { keepGoing: true })
  make(world, bad, 'q')
  make(world, good, 'p', 'x')
  good.state = 'ready'
  good.tell()
  good.finish(missing(good.grantOf('z'), 'in0'), good.grantOf('z').attempt.id)
  good.fail(good.grantOf('p').attempt.id)
  assert.deepEqual([world.step('r', 'p').phase, world.step('r', 'x').phase], ['failed', 'done'])
  revoke(world, bad)
  assert.deepEqual(
    ['x', 'last'].map((name) => world.step('r', name).phase),
    ['skipped', 'skipped'],
  )
  finish(world)
  assert.equal(world.request('r').state, 'failed')
})

test('distrust: an invalidated step is ranked and charged like a new step', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const own = (args: string) => [
    derivation('a', { args: [args] }),
    derivation('b', { after: ['a'], cpus: 2 }),
  ]
  world.submit('one', own('one'), { user: 'ann' })
  world.submit('two', own('two'), { user: 'bob' })
  for (const [node, request] of [
    [bad, 'one'],
    [good, 'two'],
  ] as const)
    makeOf(world, node, request, 'equal')
  good.state = 'ready'
  good.tell()
  const { shares } = world.scheduler
  assert.equal(shares.runningCpus('ann'), 1)
  revoke(world, bad)
  assert.equal(shares.runningCpus('bob'), 2)
  finish(world)
  const next = world.node('next')
  const old = world.submit('old', [derivation('x'), derivation('y')])
  make(world, good, 'x')
  make(world, next, 'y')
  assert.deepEqual([old.state, old.ahead.count], ['done', 2])
  revoke(world, good, { rebuild: true })
  assert.deepEqual([old.state, old.ahead.count], ['active', 1])
})

test('distrust: a shared job keeps running for requests that got the same input from a trusted node', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const graph = (args: string) => [
    derivation('a', { args: [args] }),
    derivation('b', { after: ['a'] }),
  ]
  world.submit('bad', graph('one'))
  world.submit('good', graph('two'))
  makeOf(world, bad, 'bad', 'equal')
  makeOf(world, good, 'good', 'equal')
  good.state = 'ready'
  good.tell()
  assert.deepEqual(good.names, ['b'])
  const { job } = world.step('good', 'b')
  assert.equal(world.step('bad', 'b').job, job)
  revoke(world, bad)
  good.take()
  assert.deepEqual(good.names, ['b', 'a'])
  assert.deepEqual([world.step('good', 'b').job, world.step('bad', 'b').phase], [job, 'blocked'])
})

test('distrust: a finished request is listed as affected, and is rebuilt only on demand', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('old', chain, { takesCopy: true })
  make(world, bad, 'a')
  make(world, good, 'b', 'c')
  world.submit('unlike', [derivation('x')])
  make(world, good, 'x')
  world.submit('given-up', longChain)
  world.cancel('given-up')
  const before = world.step('old', 'c').outputs
  revoke(world, bad)
  assert.deepEqual([world.request('old').state, world.step('old', 'c').outputs], ['done', before])
  assert.deepEqual(listed(world, bad), ['given-up!: a / b c', 'old!: a / b c'])
  revoke(world, bad)
  assert.deepEqual(listed(world, bad), ['given-up!: a / b c', 'old!: a / b c'])
  assert.deepEqual(world.request('old').notices, [])

  revoke(world, bad, { rebuild: true })
  assert.deepEqual([world.request('old').state, world.request('old').takesCopy], ['active', false])
  assert.equal(world.request('given-up').state, 'cancelled')
  finish(world)
  assert.equal(world.request('old').state, 'done')
  assert.equal(makers(world, 'old'), 'good good good')
  assert.deepEqual(listed(world, bad), ['given-up!: a / b c', 'old: a / b c'])
})

test('distrust: a reopened request does not reuse revoked results', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('failed', longChain)
  world.submit('lost', chain)
  make(world, bad, 'a')
  make(world, good, 'b', 'c')
  good.state = 'ready'
  good.tell()
  good.fail()
  revoke(world, bad)
  assert.deepEqual([world.request('failed').state, world.request('lost').state], ['failed', 'done'])
  const target = { request: world.request('failed').wire.id, derivation: undefined }
  world.apply({ type: 'lever', lever: { kind: 'retry', target, rebind: false }, by: 'bob' })
  world.apply({ type: 'lost', request: world.request('lost').wire.id, derivation: 'c' })
  finish(world)
  assert.deepEqual([world.request('failed').state, world.request('lost').state], ['done', 'done'])
  assert.equal(makers(world, 'failed'), 'good good good good')
  assert.equal(makers(world, 'lost'), 'good good good')
})

test('distrust: a request that uses a revoked output as a source gets a notice and keeps its results', () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  world.submit('maker', [derivation('a'), derivation('b', { after: ['a'] })])
  make(world, bad, 'a')
  const entry = world.step('maker', 'a').outputs?.['out']
  assert(entry !== undefined)
  const from = (name: string): Derivation => ({
    ...derivation(name),
    inputs: { in0: { kind: 'entry', entry } },
  })
  const submittedAtWall = world.eventTime.wallMs
  const graph = [from('t'), derivation('u', { after: ['t'] }), derivation('v'), from('w')]
  world.submit('taker', graph, { submittedAtWall })
  make(world, good, 't')
  revoke(world, bad)
  assert.deepEqual(listed(world, bad), ['taker!:  / t u w', 'maker: a / '])
  assert.equal(makers(world, 'taker'), 'good - - -')
  const notice =
    'bad was revoked by ann: what it made was submitted as a source, and is in t, u, w: submit that with another one'
  assert.deepEqual(world.request('taker').notices, [notice])
  revoke(world, bad)
  assert.deepEqual(world.request('taker').notices, [notice])
  finish(world)
  assert.deepEqual(listed(world, bad), ['taker!:  / t u w', 'maker: a / '])
  assert.equal(world.request('taker').state, 'done')
})

test("distrust: revoking a node spares a request whose source file equals, but predates, one of that node's outputs", () => {
  const world = new World()
  const [bad, good] = [world.node('bad'), world.node('good')]
  const { wallMs: submittedAtWall } = world.eventTime
  const copied = derivation('s', { sources: ['a licence'] })
  world.submit('before', [copied], { submittedAtWall: submittedAtWall - 600_000 })
  make(world, good, 's')
  world.submit('copier', [derivation('a')], { submittedAtWall })
  makeOf(world, bad, 'copier', fileEntry('a licence'))
  world.submit('after', [copied], { submittedAtWall })
  revoke(world, bad)
  assert.deepEqual(listed(world, bad), ['copier!: a / '])
})
