/** With `keepGoing`, a step runs without the optional inputs that have failed, and its result is marked as incomplete. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { requestView } from '../../../src/scheduler/explain/request-view.ts'
import { derivation, requestId } from '../samples.ts'
import { World } from '../world.ts'

const GRAPH = [
  derivation('good'),
  derivation('bad'),
  derivation('dependent', { after: ['bad'] }),
  {
    ...derivation('all', { after: ['good', 'bad', 'dependent'] }),
    optional: ['in0', 'in1', 'in2'],
  },
  derivation('packed', { after: ['all'] }),
]

/** Submits the graph, builds `good` and fails `bad`. */
function failOne(graph = GRAPH, keepGoing = true) {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', graph, { keepGoing, wanted: ['packed'] })
  node.take()
  node.build(node.grantOf('good').attempt.id)
  node.fail()
  const view = (name = 'r') =>
    requestView(world.scheduler, world.request(name), 'owner', world.eventTime)
  return { world, node, view }
}

test('optional inputs: the step runs over those that were built, and the request fails', () => {
  const { world, node, view } = failOne()
  const { inputs, env } = node.grantOf('all').attempt.job.resolved
  assert.deepEqual([Object.keys(inputs), env], [['in0'], { MESH_MISSING_INPUTS: '2' }])
  world.buildAll()
  for (const isRestarted of [false, true]) {
    if (isRestarted) world.restart()
    const { state, exit, outputs, failures, cancelled, incomplete } = view()
    assert.deepEqual(
      [state, exit, Object.keys(outputs), failures.map(({ name }) => name), cancelled, incomplete],
      ['failed', 1, ['packed'], ['bad'], ['dependent'], ['packed']],
    )
  }
})

test('optional inputs: an incomplete result is no cache hit for the complete graph', () => {
  const { world, view } = failOne()
  world.buildAll()
  world.submit('again', GRAPH, { keepGoing: true, wanted: ['packed'] })
  world.buildAll()
  assert.deepEqual([view('again').state, view('again').incomplete], ['done', undefined])
  assert.equal(world.step('again', 'all').cached, false)
  assert.notDeepEqual(view('again').outputs, view().outputs)
})

for (const name of [undefined, 'bad'])
  test(`optional inputs: a retry of ${name ?? 'the request'} builds the incomplete steps again`, () => {
    const { world, view } = failOne()
    world.buildAll()
    const target = { request: requestId('r'), derivation: name }
    world.apply({ type: 'lever', lever: { kind: 'retry', target, rebind: false }, by: 'ann' })
    world.buildAll()
    assert.deepEqual([view().state, view().incomplete], ['done', undefined])
    assert.equal(Object.keys(world.step('r', 'all').job?.resolved.inputs ?? {}).length, 3)
  })

test('optional inputs: a step that also needs the failed one is cancelled', () => {
  const all = { ...derivation('all', { after: ['good', 'bad', 'bad'] }), optional: ['in1'] }
  const { view } = failOne(GRAPH.with(3, all))
  assert.deepEqual(view().cancelled, ['dependent', 'all', 'packed'])
})

test('optional inputs: without keepGoing the first failure ends the request', () => {
  const { world, view } = failOne(GRAPH, false)
  assert.deepEqual(
    [view().state, view().outputs, world.step('r', 'all').job],
    ['failed', {}, undefined],
  )
})

test('optional inputs: the note of a missing input names what was built from the step', () => {
  const all = {
    ...derivation('all', { after: ['good', 'bad'] }),
    optional: ['in0', 'in1'],
    env: { MESH_NOTE_WITHOUT_in0: 'without good', MESH_NOTE_WITHOUT_in1: 'without bad' },
  }
  const { world, view } = failOne(GRAPH.with(3, all))
  assert.equal(view().notes, undefined)
  world.buildAll()
  world.restart()
  assert.deepEqual(view().notes, ['without bad: packed'])
  const target = { request: requestId('r'), derivation: 'bad' }
  world.apply({ type: 'lever', lever: { kind: 'retry', target, rebind: false }, by: 'ann' })
  assert.equal(view().notes, undefined)
})
