/** A request binds one userland per system, and never mixes two. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { derivation, environment, sha } from '../samples.ts'
import { World, type WorldNode } from '../world.ts'
import { waitReasonOf } from '../../../src/scheduler/explain/views.ts'

const debian = environment({ base: 'debian' })
const fedora = environment({ base: 'fedora' })

const startsOver = (world: World): number =>
  world.facts.filter(({ type }) => type === 'retried').length

test('scheduler: a request stays with the userland of its first grant', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1, environments: [debian] })
  world.submit('r', [derivation('a'), derivation('b'), derivation('c', { after: ['a', 'b'] })])
  node.take()
  const other = world.node('n2', { cpus: 8, environments: [fedora] })
  other.take()
  assert.deepEqual(other.names, [])
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
  assert.equal(world.facts.filter((fact) => fact.type === 'bound').length, 1)
})

test("scheduler: the wait reason says when a request's userland is gone", () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1, environments: [debian] })
  world.submit('r', [derivation('a'), derivation('b'), derivation('c')])
  node.take()
  node.build()
  node.take()
  node.environments = [fedora]
  node.restart()
  const waiting = ['a', 'b', 'c']
    .map((name) => world.step('r', name))
    .find((step) => step.job?.phase === 'waiting' && step.job.notBeforeMs === 0)
  assert(waiting !== undefined)
  const reason = waitReasonOf(world.scheduler, waiting, world.nowMs)
  assert.equal(reason?.class, 'rebind')
  assert.match(reason?.text ?? '', /userland/)
})

test('scheduler: a request without results switches to another userland when the nodes with its own go offline', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1, environments: [debian] })
  world.submit('r', [derivation('a'), derivation('b')])
  node.take()
  node.down()
  world.node('n2', { environments: [fedora] })
  world.pass(60_000)
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
})

test('scheduler: a request whose outputs are all lost may switch to another userland', () => {
  const world = new World()
  const node = world.node('n1', { environments: [debian] })
  world.submit('r', [derivation('a'), derivation('b', { after: ['a'] })])
  node.take()
  node.build()
  node.down()
  world.node('n2', { environments: [fedora] })
  world.apply({ type: 'lost', request: world.request('r').wire.id, derivation: 'a' })
  world.pass(60_000)
  world.buildAll()
  assert.deepEqual([world.request('r').state, world.step('r', 'a').rewinds], ['done', 1])
})

test('scheduler: two requests bound to different userlands do not share a run', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian] })
  world.submit('r1', [derivation('x'), derivation('last', { after: ['x'] })])
  one.take()
  one.down()
  const two = world.node('n2', { environments: [fedora] })
  world.submit('r2', [derivation('y'), derivation('last', { after: ['y'] })])
  two.take()
  two.build(undefined, 'common')
  one.build(undefined, 'common')
  one.up()
  world.buildAll()
  assert.deepEqual([world.request('r1').state, world.request('r2').state], ['done', 'done'])
  const bases = ['r1', 'r2'].map(
    (name) => world.step(name, 'last').job?.attempts[0]?.userland?.base,
  )
  assert.deepEqual(bases, [debian.base, fedora.base])
})

test('scheduler: a request that builds on one userland does not use a cached result from another', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian] })
  world.submit('r1', [derivation('a')])
  one.take()
  one.build()
  one.down()
  const two = world.node('n2', { environments: [fedora] })
  world.submit('r2', [derivation('b'), derivation('a')])
  two.take()
  assert.deepEqual(
    two.names.toSorted(),
    ['a', 'b'],
    'nobody there has the userland of the stored result',
  )
  one.up()
  world.buildAll()
  assert.equal(world.step('r2', 'a').cached, false)
})

test("scheduler: after a cache hit, the request's other jobs run on the userland that built the cached result", () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian] })
  world.submit('r1', [derivation('a')])
  world.buildAll()
  const two = world.node('n2', { cpus: 16, environments: [fedora] })
  world.submit('r2', [derivation('a'), derivation('b', { after: ['a'] })])
  assert.equal(world.step('r2', 'a').cached, true)
  two.take()
  one.take()
  assert.deepEqual([one.names, two.names], [['b'], []])
})

test("scheduler: a request that joins a running job is bound to that job's userland", () => {
  const world = new World()
  const one = world.node('n1', { cpus: 1, environments: [debian] })
  world.submit('r1', [derivation('a')])
  one.take()
  const two = world.node('n2', { cpus: 16, environments: [fedora] })
  world.submit('r2', [derivation('a'), derivation('b')])
  two.take()
  assert.deepEqual(two.names, [])
  assert.equal(world.request('r2').bindings.get('x86_64-linux')?.base, debian.base)
})

for (const kind of ['run', 'result'] as const)
  test(`scheduler: when a lost node returns, its ${kind} is not used by a request that builds on another userland`, () => {
    const world = new World()
    const one = world.node('n1', { environments: [debian] })
    world.submit('r1', [derivation('a')])
    one.take()
    one.down()
    world.pass(12_000)
    // r2 joins the job, r1 is cancelled, and only then is r2 bound.
    world.submit('r2', [derivation('x'), derivation('a')])
    const { job } = world.step('r1', 'a')
    assert.equal(world.step('r2', 'a').job, job)
    world.cancel('r1')
    const two = world.node('n2', { cpus: 1, environments: [fedora] })
    assert.deepEqual(two.names, ['x'])
    if (kind === 'result') one.build()
    one.up()
    assert.deepEqual([one.names, world.step('r2', 'a').phase], [[], 'open'])
    two.build()
    assert.deepEqual(two.names, ['a'])
    two.build()
    assert.equal(world.request('r2').state, 'done')
  })

test("scheduler: a declared tool is probed before the lease, and becomes part of the request's required userland", () => {
  const world = new World()
  const bare = environment({ base: 'debian' })
  const node = world.node('n1', { environments: [bare] })
  world.submit('r', [
    derivation('a', { tools: ['gfortran'] }),
    derivation('b', { after: ['a'], tools: ['gfortran'] }),
  ])
  const desired = node.receive()
  assert.deepEqual([desired?.tools, desired?.grants], [['gfortran'], []])
  node.environments = [{ ...bare, tools: { gfortran: sha('12') } }]
  node.tell()
  assert.deepEqual(node.names, ['a'])
  const other = world.node('n2', {
    cpus: 16,
    environments: [{ ...bare, tools: { gfortran: sha('13') } }],
  })
  node.build()
  assert.deepEqual([node.names, other.names], [['b'], []])
})

test("scheduler: a node with another version of a request's tool gets none of the request's jobs", () => {
  // Otherwise flex and m4 could be bound on different machines, leaving none for a job that needs both.
  const world = new World()
  const node = world.node('n1', {
    cpus: 1,
    environments: [{ ...debian, tools: { flex: sha('1') } }],
  })
  world.submit('r', [
    derivation('lexer', { tools: ['flex'] }),
    derivation('plain', { after: ['lexer'] }),
  ])
  node.take()
  node.build()
  node.down()
  const other = world.node('n2', { environments: [{ ...debian, tools: { flex: sha('2') } }] })
  world.pass(12_000)
  assert.deepEqual(other.names, [])
  const same = world.node('n3', { environments: [debian] })
  assert.deepEqual(
    [same.names, same.receive()?.tools],
    [[], ['flex']],
    'it is asked for the tool first',
  )
  same.environments = [{ ...debian, tools: { flex: sha('1') } }]
  same.tell()
  assert.deepEqual(same.names, ['plain'])
})

test('scheduler: a shared run uses a userland that suits all its waiters', () => {
  const world = new World()
  const node = world.node('n1', {
    environments: [{ ...debian, tools: { flex: sha('1'), m4: sha('1') } }],
  })
  const both = (name: string, after: string) =>
    derivation(name, { args: ['both'], tools: ['flex', 'm4'], after: [after] })
  world.submit('r1', [derivation('l', { tools: ['flex'] }), both('x', 'l')])
  world.submit('r2', [derivation('m', { tools: ['m4'] }), both('y', 'm')])
  node.take()
  node.state = 'draining'
  for (const attempt of node.attempts) node.build(attempt, 'same')
  assert.equal(world.step('r1', 'x').job, world.step('r2', 'y').job)
  for (const tools of [
    { flex: sha('2'), m4: sha('1') },
    { flex: sha('1'), m4: sha('2') },
  ])
    assert.deepEqual(
      world.node(`mixed-${tools.flex.slice(0, 4)}`, { environments: [{ ...debian, tools }] }).names,
      [],
    )
  node.state = 'ready'
  node.tell()
  assert.equal(node.names.length, 1)
  node.build()
  assert.deepEqual([world.request('r1').state, world.request('r2').state], ['done', 'done'])
})

test('scheduler: requests whose userlands diverge keep sharing a running job, but rerun it separately if it is lost', () => {
  const world = new World()
  const node = (name: string, flex: string) =>
    world.node(name, { cpus: 2, environments: [{ ...debian, tools: { flex: sha(flex) } }] })
  const first = node('n1', '1')
  const flex = { tools: ['flex'] }
  world.submit('r1', [derivation('k', flex), derivation('common'), derivation('l', flex)])
  first.take()
  first.build(world.step('r1', 'k').job?.attempts[0]?.id)
  first.take()
  world.submit('r2', [derivation('common'), derivation('m', { tools: ['flex'] })])
  const second = node('n2', '2')
  assert.deepEqual([first.names.toSorted(), second.names], [['common', 'l'], ['m']])
  const job = world.step('r1', 'common').job
  assert.equal(world.step('r2', 'common').job, job)
  first.restart()
  world.pass(20_000)
  const jobs = [world.step('r1', 'common').job, world.step('r2', 'common').job]
  assert.notEqual(jobs[0], jobs[1])
  world.buildAll()
  assert.deepEqual([world.request('r1').state, world.request('r2').state], ['done', 'done'])
  assert.deepEqual(
    jobs.map((each) => each?.attempts.at(-1)?.node.name),
    ['n1', 'n2'],
  )
})

test('scheduler: a waiting job is split when its waiters are bound to different userlands', () => {
  const world = new World()
  const tools = (flex: string) => [{ ...debian, tools: { flex: sha(flex) } }]
  for (const flex of ['1', '2'])
    world.node(`big${flex}`, { memoryBytes: 2 ** 36, environments: tools(flex) }).down()
  const one = world.node('n1', { cpus: 1, environments: tools('1') })
  const large = (name: string) => derivation(name, { args: ['common'], memoryBytes: 20 * 2 ** 30 })
  world.submit('r1', [derivation('l', { tools: ['flex'] }), large('c1')], { priority: 60 })
  one.take()
  const two = world.node('n2', { cpus: 1, environments: tools('2') })
  world.submit('r2', [derivation('m', { tools: ['flex'] }), large('c2')])
  one.state = 'draining'
  one.tell()
  two.take()
  assert.deepEqual([one.names, two.names], [['l'], ['m']])
  const jobs = [world.step('r1', 'c1').job, world.step('r2', 'c2').job]
  assert.notEqual(jobs[0], jobs[1])
  assert.deepEqual(
    jobs.map((job) => job?.phase),
    ['waiting', 'waiting'],
  )
})

test('scheduler: a download job is shared by all requests and does not tie them to a userland', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian] })
  world.submit('r1', [derivation('x')])
  one.take()
  one.build()
  world.submit('r2', [derivation('src', { urls: ['https://example.org/a'] })])
  world.submit('r1b', [derivation('src', { urls: ['https://example.org/a'] })])
  world.buildAll()
  assert.equal(world.facts.filter((fact) => fact.type === 'granted').length, 2)
  assert.equal(world.request('r2').bindings.size, 0)
})

test('scheduler: all waiters of a run are bound to its userland before any of their other jobs is placed', () => {
  const world = new World()
  const big = 20 * 2 ** 30
  world.node('big', { memoryBytes: 2 ** 36, environments: [debian] }).down()
  // "other" runs on fedora; two more requests wait for it and for "base"; base then starts on debian.
  const two = world.node('n2', { environments: [fedora] })
  world.submit('r0', [derivation('other')])
  two.take()
  const one = world.node('n1', { cpus: 1, environments: [debian] })
  one.state = 'draining'
  one.tell()
  two.state = 'draining'
  two.tell()
  const other = derivation('other', { memoryBytes: big })
  world.submit('r1', [derivation('base'), derivation('x', { args: ['shared'], memoryBytes: big })])
  world.submit('r2', [
    derivation('base'),
    derivation('y', { args: ['shared'], memoryBytes: big }),
    other,
  ])
  one.state = 'ready'
  one.tell()
  world.pass(1_000)
  for (const name of ['r1', 'r2']) {
    const { bindings, steps } = world.request(name)
    for (const step of steps.values())
      for (const attempt of step.job?.attempts ?? [])
        assert.equal(attempt.userland?.base, bindings.get('x86_64-linux')?.base)
  }
})

test('scheduler: requests that settle on different userlands during a shared cache lookup each get a matching hit', () => {
  const world = new World()
  const nodes = [debian, fedora].map((each, at) => world.node(`n${at}`, { environments: [each] }))
  for (const [at, node] of nodes.entries()) {
    node.up()
    for (const other of nodes) if (other !== node) other.down()
    world.submit(`seed-${at}`, [derivation(`own-${at}`), derivation('common')])
    world.buildAll()
    node.down()
  }
  const grants = world.grantCount
  for (const node of nodes) node.up()
  world.isAnswering = false
  for (const at of [0, 1]) world.submit(`r${at}`, [derivation('common'), derivation(`own-${at}`)])
  assert.equal(world.step('r0', 'common').job, world.step('r1', 'common').job)
  world.answer('own-0', 'own-1')
  world.answer('common')
  world.isAnswering = true
  world.answer()
  assert.deepEqual([world.request('r0').state, world.request('r1').state], ['done', 'done'])
  assert.equal(world.grantCount, grants)
})

test('scheduler: a tool may be named like an Object.prototype property', () => {
  const world = new World()
  const node = world.node('n1', { environments: [debian] })
  world.submit('r', [{ ...derivation('a', { tools: ['constructor'] }), builder: '/bin/toString' }])
  assert.deepEqual([node.names, node.receive()?.tools], [[], ['constructor', 'toString']])
  node.environments = [{ ...debian, tools: { constructor: sha('y'), toString: null } }]
  node.tell()
  node.build()
  world.restart()
  assert.equal(world.request('r').state, 'done')
})

test('scheduler: a cache hit goes only to waiters with a compatible userland', () => {
  const world = new World()
  const one = world.node('n1', { environments: [debian] })
  world.submit('before', [derivation('common')])
  world.buildAll()
  one.state = 'draining'
  one.tell()
  const two = world.node('n2', { environments: [fedora] })
  world.isAnswering = false
  world.submit('bound', [derivation('own'), derivation('common')])
  world.answer('own')
  assert.deepEqual(two.names, [])
  two.take()
  assert.deepEqual(two.names, ['own'])
  world.submit('free', [derivation('common')])
  world.isAnswering = true
  world.answer()
  two.take()
  assert.deepEqual(
    [world.request('free').state, world.step('bound', 'common').phase],
    ['done', 'open'],
  )
  assert.deepEqual(two.names, ['own', 'common'])
})

test('scheduler: two jobs with the same key share a run once their required userlands are compatible', () => {
  const world = new World()
  const big = { args: ['common'], memoryBytes: 20 * 2 ** 30 }
  const large = world.node('large', { memoryBytes: 2 ** 36, environments: [debian] })
  large.state = 'draining'
  large.tell()
  world.node('other', { memoryBytes: 2 ** 36, environments: [fedora] }).down()
  const two = world.node('n2', { cpus: 1, environments: [fedora] })
  world.submit('r2', [derivation('x'), derivation('c2', big)])
  two.take()
  // c1 shares the job of c2, which is bound to fedora. c3 is bound to debian and has its own job.
  world.submit('r1', [derivation('c1', big), derivation('y')])
  const one = world.node('n1', { cpus: 1, environments: [debian] })
  assert.deepEqual([two.names, one.names], [['x'], ['y']])
  world.submit('r3', [derivation('y'), derivation('c3', big)])
  large.state = 'ready'
  large.tell()
  assert.deepEqual(large.names.length, 1)
  assert.equal(world.step('r1', 'c1').job, world.step('r3', 'c3').job)
  assert.notEqual(world.step('r1', 'c1').job, world.step('r2', 'c2').job)
})

test('scheduler: the first job of a request goes to a userland that can build the rest as well', () => {
  const world = new World()
  const small = world.node('small', { cpus: 2, environments: [debian] })
  const large = world.node('large', { cpus: 8, environments: [fedora] })
  large.state = 'draining'
  large.tell()
  const request = world.submit('r', [derivation('a'), derivation('b', { after: ['a'], cpus: 8 })])
  world.submit('free', [derivation('c')])
  small.take()
  assert.deepEqual(small.names, ['c'])
  large.state = 'ready'
  large.tell()
  large.take()
  assert.deepEqual(large.names, ['a'])
  world.buildAll()
  assert.equal(request.state, 'done')
  assert.equal(startsOver(world), 0)
})

/** Caches `a` from a small node, and adds a large node with another userland. */
function builtOnSmall(): { readonly world: World; readonly large: WorldNode } {
  const world = new World()
  const small = world.node('small', { cpus: 2, environments: [debian] })
  world.submit('before', [derivation('a')])
  small.take()
  small.build()
  const large = world.node('large', { cpus: 8, environments: [fedora] })
  return { world, large }
}

test('scheduler: a cached result is not used if its userland cannot build the rest of the request', () => {
  const { world, large } = builtOnSmall()
  const request = world.submit('r', [derivation('a'), derivation('b', { after: ['a'], cpus: 8 })])
  large.take()
  assert.deepEqual(large.names, ['a'])
  world.buildAll()
  assert.deepEqual([request.state, startsOver(world)], ['done', 0])
})

test('scheduler: a request does not start over when no userland can build all of it', () => {
  const world = new World()
  const small = world.node('small', {
    cpus: 2,
    environments: [{ ...debian, tools: { flex: sha('1') } }],
  })
  world.node('large', { cpus: 8, environments: [{ ...fedora, tools: { flex: null } }] })
  world.submit('r', [
    derivation('a', { tools: ['flex'] }),
    derivation('b', { after: ['a'], cpus: 8 }),
  ])
  small.take()
  small.build()
  world.pass(60_000)
  assert.equal(startsOver(world), 0)
  const both = world.node('both', {
    cpus: 8,
    environments: [{ ...debian, tools: { flex: sha('1') } }],
  })
  both.take()
  assert.deepEqual(both.names, ['b'])
})

test('scheduler: a cached result that one waiter cannot use is still a hit for a later request', () => {
  const { world, large } = builtOnSmall()
  large.state = 'draining'
  large.tell()
  const rest = derivation('b', { after: ['a'], cpus: 8 })
  const picky = world.submit('picky', [derivation('a'), rest])
  assert.equal(world.step('picky', 'a').phase, 'open')
  const grants = world.grantCount
  assert.equal(world.submit('plain', [derivation('a')]).state, 'done')
  assert.deepEqual([picky.state, world.grantCount], ['active', grants])
})

test('scheduler: cached results stay usable while their builder is reconnecting', () => {
  const world = new World()
  const one = world.node('n1', { environments: [{ ...debian, tools: { flex: sha('1') } }] })
  world.submit('before', [derivation('a')])
  one.take()
  one.build()
  world.restart()
  world.node('n2', { environments: [{ ...fedora, tools: { flex: sha('2') } }] })
  const rest = derivation('b', { after: ['a'], tools: ['flex'] })
  world.submit('restarted', [derivation('a'), rest])
  assert.equal(world.step('restarted', 'a').cached, true)
  one.up()
  world.pass(40_000)
  one.down()
  world.submit('lost', [derivation('a'), rest])
  assert.equal(world.step('lost', 'a').cached, true)
})
