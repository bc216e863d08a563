/** Tests jobs whose inputs have no network route to a worker. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { REWINDS_MAX } from '../../src/scheduler/state/model.ts'
import { waitExplanationView } from '../../src/scheduler/explain/views.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { derivation, environment, peerOf } from './samples.ts'
import { missing, World, type WorldNode } from './world.ts'

const chain = [derivation('a'), derivation('b', { after: ['a'] })]
const HIDDEN = { isOpen: false } as const
const STORE = { roles: ['store'], environments: [] } as const

function holds(world: World, name: string, ...nodes: readonly WorldNode[]): void {
  const entry = world.step('r', name).outputs?.['out']
  assert(entry !== undefined && entry.kind !== 'symlink')
  world.holders.set(entry.digest, new Set(nodes.map(({ peerId }) => peerId)))
}

const why = (world: World, name: string) =>
  waitExplanationView(world.scheduler, world.step('r', name), world.eventTime, undefined)

/** Builds `a` on n1 and then drains n1, so that only n2 could run `b`. */
function apart(options: { readonly isOpen: boolean }): {
  world: World
  n1: WorldNode
  n2: WorldNode
} {
  const world = new World()
  const n1 = world.node('n1', options)
  const request = world.submit('r', chain)
  assert.equal(request.state, 'active')
  n1.take()
  n1.state = 'draining'
  n1.build()
  const n2 = world.node('n2', HIDDEN)
  return { world, n1, n2 }
}

/** Puts the source of `b` on the draining node n1, so that only n2 could run `b`. */
function apartFromSource(): { world: World; n1: WorldNode; n2: WorldNode } {
  const world = new World()
  const n1 = world.node('n1')
  n1.state = 'draining'
  n1.sync()
  const digest = sha256('source')
  world.providers.set(digest, [n1.peerId])
  world.holders.set(digest, new Set([n1.peerId]))
  world.submit('r', [derivation('b', { sources: ['source'] })])
  const n2 = world.node('n2', HIDDEN)
  n2.take()
  return { world, n1, n2 }
}

test('scheduler: a job is not granted to a node that cannot reach its input, and mesh why explains this', () => {
  const { world, n2 } = apart(HIDDEN)
  world.pass(60_000)
  assert.deepEqual([n2.names, world.grantCount], [[], 1])
  const { class: reason, summary, nodes, fixes } = why(world, 'b')
  assert.equal(reason, 'unreachable')
  assert.equal(
    summary,
    `b waits: input in0 is at n1, and there is no route from there to n2; it is the output of a (${world.step('r', 'a').id})`,
  )
  assert.match(fixes.join(), /start a node with role store that both can dial/)
  const verdict = nodes
    .find(({ node }) => node === 'n2')
    ?.verdicts.find(({ requirement }) => requirement === 'inputs')
  assert.deepEqual([verdict?.ok, verdict?.permanent, verdict?.have], [false, false, 'in0 is at n1'])
})

test('scheduler: an input is always reachable from its own node and from the coordinator', () => {
  const world = new World()
  const n1 = world.node('n1', HIDDEN)
  world.submit('r', chain)
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
  assert(n1.isConnected)
  const other = apart(HIDDEN)
  other.world.node('root', { isOpen: false })
  assert.deepEqual(other.world.nodes.at(-1)?.names, ['b'], 'every node is connected to the owner')
})

test('scheduler: a store node can relay an input between two nodes only if both can connect to it', () => {
  for (const isOpen of [false, true]) {
    const { world, n2 } = apart(HIDDEN)
    world.pass(10_000)
    world.node('s1', { ...STORE, isOpen })
    world.pass(1)
    assert.deepEqual(n2.names, isOpen ? ['b'] : [], `a store that is ${isOpen ? '' : 'not '}open`)
  }
})

test('scheduler: a job with an unreachable input does not block later jobs', () => {
  const { world, n2 } = apart(HIDDEN)
  world.submit('later', [derivation('c')])
  n2.take()
  assert.deepEqual(n2.names, ['c'])
})

test('scheduler: an intact but unreachable input is not rebuilt, and the job waits for a route', () => {
  const { world, n1, n2 } = apart({ isOpen: true })
  holds(world, 'a', n1)
  const grant = n2.grantOf('b')
  n2.finish(missing(grant, 'in0'), grant.attempt.id)
  assert.deepEqual([n2.names, world.step('r', 'a').rewinds], [[], 0])
  assert.equal(world.step('r', 'b').job?.infraFailures, 0)
  assert.equal(why(world, 'b').class, 'unreachable')
  world.pass(4_000)
  assert.deepEqual(n2.names, [], 'not at once again')
  world.pass(7_000)
  assert.deepEqual(n2.names, ['b'], 'it may have been a hiccup')
})

test('scheduler: an unreachable pair of nodes is retried with backoff', () => {
  const { world, n2 } = apartFromSource()
  for (let at = 0; at < 3600; at += 1) {
    if (n2.running.size > 0) n2.finish(missing(n2.grantOf('b'), 'in0'))
    world.pass(1_000)
  }
  assert(world.step('r', 'b').job !== undefined)
  const tries = world.step('r', 'b').job?.attempts.length ?? 0
  assert(tries > 20 && tries < 45, `${tries} attempts in an hour`)
  assert.equal(world.request('r').state, 'active')
})

test('scheduler: a job whose worker could not reach the node with its input is retried when either reconnects or a store joins', () => {
  for (const who of ['n1', 'n2', 's1']) {
    const { world, n1, n2 } = apartFromSource()
    for (let at = 0; at < 4; at += 1) {
      n2.finish(missing(n2.grantOf('b'), 'in0'))
      world.pass(at < 3 ? 70_000 : 1)
    }
    assert.deepEqual(n2.names, [])
    if (who === 's1') world.node('s1', STORE)
    else (who === 'n1' ? n1 : n2).restart()
    n2.take()
    assert.deepEqual(n2.names, ['b'], who)
  }
})

test('scheduler: an input that its holder has lost is rebuilt', () => {
  const { world, n1, n2 } = apart({ isOpen: true })
  n1.state = 'ready'
  n1.sync()
  n2.finish(missing(n2.grantOf('b'), 'in0'))
  assert.equal(world.step('r', 'a').rewinds, 1)
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
})

test('scheduler: an attempt keeps its lease while the holders of its missing input are queried', () => {
  const { world, n1, n2 } = apart({ isOpen: true })
  holds(world, 'a', n1)
  world.isChecking = false
  const { attempt } = n2.grantOf('b')
  n2.finish(missing(n2.grantOf('b'), 'in0'))
  world.pass(30_000)
  assert.deepEqual([attempt.state, world.step('r', 'b').job?.attempts.length], ['building', 1])
  world.isChecking = true
  world.pass(1)
  assert.equal(attempt.state, 'failed')
  assert.match(attempt.error ?? '', /^MESH0501/)
})

test('scheduler: an attempt is lost if its node disconnects while the scheduler is locating its missing input', () => {
  const { world, n1, n2 } = apart({ isOpen: true })
  holds(world, 'a', n1)
  world.isChecking = false
  const { attempt } = n2.grantOf('b')
  n2.finish(missing(n2.grantOf('b'), 'in0'))
  n2.down()
  world.pass(12_000)
  assert.equal(attempt.state, 'lost')
  world.isChecking = true
  world.pass(1)
  assert.equal(attempt.state, 'lost')
})

test('scheduler: a job waits for a source on an offline node, and the reason names that node', () => {
  const world = new World()
  const dev = world.node('entry', { environments: [] })
  const node = world.node('n1')
  const request = world.submit('r', [derivation('a', { sources: ['s'], run: { retries: 0 } })])
  dev.down()
  node.take()
  node.finish(missing(node.grantOf('a'), 'in0'))
  assert.deepEqual([request.state, node.names], ['active', []])
  world.pass(2 * 60_000)
  const { class: reason, summary, fixes } = why(world, 'a')
  assert.equal(reason, 'missing')
  assert.match(summary, /no online node has input in0: last seen on entry, offline 2m/)
  assert.match(fixes.join(), /start the node that was seen with it/)
  assert.equal(world.grantCount, 1)
  dev.up()
  node.take()
  assert.deepEqual(node.names, ['a'])
  node.build()
  assert.equal(request.state, 'done')
})

test('scheduler: an output is rebuilt if all its holders are offline', () => {
  const { world, n1, n2 } = apart({ isOpen: true })
  const grant = n2.grantOf('b')
  n1.down()
  n2.finish(missing(grant, 'in0'), grant.attempt.id)
  assert.equal(world.step('r', 'a').rewinds, 1)
  assert.deepEqual(n2.names, ['a'])
})

test('scheduler: any known provider of an input can make the input reachable', () => {
  const { world, n2 } = apart(HIDDEN)
  assert.deepEqual(n2.names, [])
  const entry = world.step('r', 'a').outputs?.['out']
  assert(entry !== undefined && entry.kind !== 'symlink')
  world.providers.set(entry.digest, [peerOf('n2')])
  world.pass(6_000)
  assert.deepEqual(n2.names, ['b'])
})

test("scheduler: a full node gets no job, and mesh why shows the node's note", () => {
  const world = new World()
  const node = world.node('n1')
  node.state = 'full'
  node.note = 'the disk has 1 GiB free'
  node.sync()
  world.submit('r', [derivation('a')], { noWait: true })
  assert.equal(world.grantCount, 0)
  const { class: reason, summary, nodes, fixes } = why(world, 'a')
  assert.equal(reason, 'away')
  assert.match(summary, /n1 \(full: the disk has 1 GiB free\)/)
  assert.match(fixes.join(), /mesh du/)
  const state = nodes[0]?.verdicts.find(({ requirement }) => requirement === 'state')
  assert.deepEqual(
    [state?.ok, state?.permanent, state?.have],
    [false, false, 'full: the disk has 1 GiB free'],
  )
  node.state = 'ready'
  node.sync()
  node.take()
  assert.deepEqual(node.names, ['a'])
})

test('scheduler: a job that hits a full disk is retried, and finally fails with MESH0503', () => {
  const world = new World()
  const node = world.node('n1')
  const request = world.submit('r', [derivation('a', { run: { retries: 1 } })])
  for (let at = 0; at < 2; at += 1) {
    node.take()
    node.finish({ kind: 'infrastructure', code: 'MESH0503', message: 'no room' })
    world.pass(1_000)
  }
  assert.deepEqual([request.state, world.step('r', 'a').failure?.code], ['failed', 'MESH0503'])
})

test('scheduler: mesh why reports that a rewind produced different outputs', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a')])
  node.take()
  node.build(undefined, 'first')
  world.apply({ type: 'lost', request: world.request('r').wire.id, derivation: 'a' })
  node.take()
  node.build(undefined, 'second')
  assert.match(why(world, 'a').summary, /its outputs were lost, and building it again gave others/)
  world.restart()
  assert.equal(world.step('r', 'a').hasDiverged, true)
})

test('scheduler: an output that its builder claims to have but never serves is rebuilt elsewhere', () => {
  const world = new World()
  const liar = world.node('liar')
  const request = world.submit('r', chain)
  liar.take()
  liar.state = 'draining'
  liar.build()
  holds(world, 'a', liar)
  const honest = ['n2', 'n3'].map((name) => world.node(name))
  for (let passedMs = 0; passedMs < 600_000 && request.state === 'active'; passedMs += 1_000) {
    for (const node of honest)
      for (const [attempt, grant] of [...node.running])
        if (grant.name === 'b' && world.step('r', 'a').rewinds === 0)
          node.finish(missing(grant, 'in0'), attempt)
        else node.build(attempt)
    world.pass(1_000)
  }
  assert.equal(request.state, 'done')
  assert.equal(world.step('r', 'a').rewinds, 1)
})

test('scheduler: a request keeps waiting if an output cannot be fetched from the only node that can build it', () => {
  const world = new World()
  const n1 = world.node('n1', { environments: [environment({ features: ['one'] })] })
  const n2 = world.node('n2', { environments: [environment({ features: ['two'] })] })
  const request = world.submit('r', [
    derivation('a', { features: ['one'] }),
    derivation('b', { after: ['a'], features: ['two'] }),
  ])
  for (let passedMs = 0; passedMs < 3_600_000; passedMs += 1_000) {
    for (const [attempt] of [...n1.running]) {
      n1.build(attempt)
      holds(world, 'a', n1)
    }
    for (const [attempt, grant] of [...n2.running]) n2.finish(missing(grant, 'in0'), attempt)
    world.pass(1_000)
  }
  assert.deepEqual([request.state, world.step('r', 'a').rewinds], ['active', REWINDS_MAX])
  // Failed fetches by a single node are not enough to quarantine the builder.
  assert.equal(n1.entry.state, 'ready')
  n2.take()
  for (let passedMs = 0; n2.running.size === 0 && passedMs < 300_000; passedMs += 1_000)
    world.pass(1_000)
  n2.build()
  assert.equal(request.state, 'done')
})

test('scheduler: a job waits for a source on an offline node, even if online nodes are wrongly listed as holders', () => {
  const world = new World()
  const dev = world.node('dev', { environments: [] })
  // The entry node and the worker are both expected to have the source.
  world.node('entry', { environments: [] })
  const node = world.node('n1')
  const digest = sha256('s')
  world.providers.set(digest, [dev.peerId, node.peerId])
  world.holders.set(digest, new Set())
  const request = world.submit('r', [derivation('a', { sources: ['s'], run: { retries: 0 } })])
  dev.down()
  node.take()
  for (let at = 0; at < 600; at += 1) {
    if (node.running.size > 0) node.finish(missing(node.grantOf('a'), 'in0'))
    world.pass(1_000)
  }
  const tries = world.step('r', 'a').job?.attempts.length ?? 0
  assert(tries > 2 && tries < 12, `${tries} attempts in ten minutes`)
  assert.deepEqual([request.state, why(world, 'a').class], ['active', 'missing'])
  dev.up()
  node.take()
  assert.deepEqual(node.names, ['a'])
})
