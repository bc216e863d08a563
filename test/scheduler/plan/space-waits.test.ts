/** A job that finds no room fails by its own clock. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { waitExplanationView } from '../../../src/scheduler/explain/views.ts'
import { ANNOUNCED_JOB_CLASSES_MAX, SPACE_WAIT_MS } from '../../../src/wire/work/work-messages.ts'
import { derivation } from '../samples.ts'
import { TreeWorld, type TreeNode } from '../tree-world.ts'
import { World } from '../world.ts'

const MARGIN_MS = 12_000

function openWorld() {
  const world = new World()
  const node = world.node('n1', { cpus: 2 })
  const fill = () => Object.assign(node, { state: 'full', note: '2 MiB are missing' }).sync()
  const statesOf = (...ids: string[]) => ids.map((id) => world.request(id).state)
  return { world, node, fill, statesOf }
}

function reportsFull(node: TreeNode, parent: TreeNode): void {
  const apply = parent.apply.bind(parent)
  parent.apply = (event) =>
    apply(
      event.type === 'sync' && event.peerId === node.peerId
        ? { ...event, message: { ...event.message, state: 'full', note: '2 MiB are missing' } }
        : event,
    )
  node.beat()
  node.world.pass(6_000)
}

test('space waits: no wait limit, and no node that is offline, drained or too small, keeps a job waiting', () => {
  const { world, fill, statesOf } = openWorld()
  world.node('small', { cpus: 1 })
  world.node('closed', { cpus: 2 }).down()
  Object.assign(world.node('drained', { cpus: 2 }), { state: 'draining' }).sync()
  fill()
  world.submit('r', [derivation('wide', { cpus: 2 })], { waitLimitMs: 30 * 86_400_000 })
  world.pass(SPACE_WAIT_MS - MARGIN_MS)
  assert.deepEqual(statesOf('r'), ['active'])
  world.pass(2 * MARGIN_MS)
  const { code, message } = world.step('r', 'wide').failure ?? {}
  assert.deepEqual(
    [code, message],
    [
      'MESH0503',
      'found no room for 2m00s: each online worker that could run it is full; on n1, 2 MiB are missing',
    ],
  )
})

test('space waits: the clock stands while the full worker runs a job, or another one is only busy', () => {
  const { world, node, fill, statesOf } = openWorld()
  world.submit('long', [derivation('long')])
  node.take()
  fill()
  world.submit('r', [derivation('a')])
  world.pass(3 * SPACE_WAIT_MS)
  const other = world.node('n2', { cpus: 1 })
  other.take()
  world.submit('next', [derivation('b')])
  node.build()
  world.pass(3 * SPACE_WAIT_MS)
  assert.deepEqual(statesOf('long', 'r', 'next'), ['done', 'active', 'active'])
})

test('space waits: the request whose outputs hold the space fails first, and the others then run', () => {
  const { world, node, fill, statesOf } = openWorld()
  world.submit('large', [derivation('a', { cpus: 2 }), derivation('b', { cpus: 2 })])
  node.take()
  world.submit('small', [derivation('echo')])
  fill()
  node.build()
  world.pass(SPACE_WAIT_MS + MARGIN_MS)
  assert.deepEqual(statesOf('large', 'small'), ['failed', 'active'])
  Object.assign(node, { state: 'ready' }).sync()
  world.buildAll()
  assert.deepEqual(statesOf('small'), ['done'])
})

test('space waits: with --no-wait, a job waits only until the worker has released what it can', () => {
  const { world, fill, statesOf } = openWorld()
  fill()
  world.submit('r', [derivation('a')], { noWait: true })
  world.pass(10_000)
  assert.deepEqual(statesOf('r'), ['active'])
  world.pass(15_000)
  assert.deepEqual(statesOf('r'), ['failed'])
})

test('space waits: a busy worker below a relay counts also for the classes that the relay was not asked about', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const relay = world.node('relay', { parent: root })
  world.node('busy', { parent: relay, cpus: 1 })
  const full = world.node('full', { parent: root, cpus: 1 })
  reportsFull(full, root)
  root.submit(
    'r',
    Array.from({ length: ANNOUNCED_JOB_CLASSES_MAX + 9 }, (_, at) =>
      derivation(`d${at}`, { memoryBytes: (at + 1) * 2 ** 20 }),
    ),
  )
  world.pass(SPACE_WAIT_MS + 20_000)
  assert.equal(root.request('r').state, 'active')
})

test("space waits: outputs that are too large for a relay's own store go to a worker below it", () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const relay = world.node('relay', { parent: root, cpus: 1 })
  root.submit('r', [derivation('a')])
  const large = world.node('large', { parent: relay, cpus: 8 })
  world.pass(3_000)
  const [attempt = assert.fail()] = relay.running.keys()
  relay.running.delete(attempt)
  const outcome = {
    kind: 'infrastructure',
    code: 'MESH0503',
    message: '',
    isTooLarge: true,
  } as const
  relay.finished.set(attempt, {
    attempt,
    outcome,
    usage: null,
    phases: {},
    bytes: { peer: 0, mirror: 0, local: 0 },
  })
  relay.beat()
  world.settle()
  world.pass(5_000)
  assert.deepEqual(large.names, ['a'])
})

test('space waits: jobs that no full worker could run are not compared with each node again and again', () => {
  const { world, fill } = openWorld()
  fill()
  world.submit('r', [derivation('a', { features: ['gpu'] })])
  world.pass(60_000)
  assert.equal(world.scheduler.matchingCost.shortages, 0)
  world.submit('other', [derivation('b')])
  world.pass(MARGIN_MS)
  assert.notEqual(world.scheduler.matchingCost.shortages, 0)
})

test('space waits: the explanation names a full worker below a relay, and what to do', () => {
  const world = new TreeWorld()
  const root = world.node('root')
  const relay = world.node('relay', { parent: root })
  const full = world.node('small', { parent: relay, cpus: 1 })
  reportsFull(full, relay)
  root.submit('r', [derivation('a')])
  world.pass(6_000)
  const { summary, fixes } = waitExplanationView(
    root.scheduler,
    root.step('r', 'a'),
    root.moment,
    undefined,
  )
  assert.match(summary, /^a waits: no matching node takes jobs: small \(full: 2 MiB are missing\)/)
  assert.deepEqual(fixes, ['see what fills small, on that machine: mesh du'])
})
