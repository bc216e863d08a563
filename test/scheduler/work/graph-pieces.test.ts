/** A graph that arrives in pieces is one request, which starts when it is whole. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { resultsOf } from '../../../src/scheduler/explain/request-results.ts'
import { requestView } from '../../../src/scheduler/explain/request-view.ts'
import { isNewPiece, PIECE_TIMEOUT_MS } from '../../../src/scheduler/work/graph-assembler.ts'
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import { derivation, requestId, requestWire } from '../samples.ts'
import { failed, World } from '../world.ts'

function open(total: number) {
  const world = new World()
  const send = (from: number, derivations: Derivation[], user = 'ann'): boolean => {
    const piece = { of: requestId('r'), from, total, weight: total }
    const name = derivations.length === 0 ? 'r' : `r${from}`
    const request = { ...requestWire(name, derivations, { user, keepGoing: true }), piece }
    const isNew = isNewPiece(world.scheduler.state, request, piece)
    if (isNew) world.apply({ type: 'submit', request })
    return isNew
  }
  send(0, [])
  const view = () => requestView(world.scheduler, world.request('r'), 'owner', world.eventTime)
  return { world, send, view, node: world.node('n1') }
}

test('pieces: nothing starts before the last one, also after a restart', () => {
  const { world, send, view, node } = open(3)
  world.restart()
  send(0, [derivation('a'), derivation('b', { after: ['a'] })])
  world.restart()
  node.up()
  world.pass(1_000)
  assert.deepEqual(
    [node.names, view().state, view().counts.total, view().graphSize],
    [[], 'waiting', 2, 3],
  )
  assert.equal(send(0, [derivation('a'), derivation('b', { after: ['a'] })]), false)
  send(2, [derivation('c', { after: ['a', 'b'] })])
  for (const name of ['a', 'b', 'c']) {
    world.pass(100)
    assert.deepEqual(node.names, [name])
    node.build()
  }
  world.restart()
  assert.deepEqual([view().counts.built, view().outputs, view().isAbridged], [3, {}, true])
  assert.deepEqual(Object.keys(resultsOf(world.request('r')).outputs), ['a', 'b', 'c'])
})

test('pieces: one that does not continue the graph is refused', () => {
  const { send } = open(3)
  send(0, [derivation('a')])
  assert.throws(() => send(2, [derivation('c')]), { code: 'MESH0604' })
  assert.throws(() => send(1, [derivation('b')], 'bob'), { code: 'MESH0604' })
  assert.throws(
    () =>
      send(
        1,
        ['b', 'c', 'd'].map((name) => derivation(name)),
      ),
    { code: 'MESH0604' },
  )
  assert.throws(() => send(1, [derivation('a')]), { code: 'MESH0203' })
  assert.throws(() => send(1, [derivation('b', { after: ['c'] }), derivation('c')]), {
    code: 'MESH0206',
  })
})

test('pieces: a request whose client stops sending fails, and cannot be retried', () => {
  const { world, send, view } = open(2)
  send(0, [derivation('a')])
  world.pass(PIECE_TIMEOUT_MS + 1, 10_000)
  world.apply({
    type: 'lever',
    lever: {
      kind: 'retry',
      target: { request: requestId('r'), derivation: undefined },
      rebind: false,
    },
    by: 'ann',
  })
  assert.deepEqual([view().state, view().exit, world.grantCount], ['failed', 75, 0])
  assert.match(view().notices.join(), /sent 1 of 2 derivations/)
  assert.equal(send(1, [derivation('b')]), false)
})

test('pieces: all failures are listed in pages, whatever their logs take', () => {
  const { world, send, view, node } = open(300)
  send(
    0,
    Array.from({ length: 300 }, (_, at) => derivation(`d${at}`)),
  )
  world.pass(100)
  for (let id; (id = node.attempts[0]) !== undefined;)
    node.finish({ ...failed, logTail: '\x1b'.repeat(8_000) }, id)
  const pages = [resultsOf(world.request('r'))]
  for (let next; (next = pages.at(-1)?.next) !== undefined;)
    pages.push(resultsOf(world.request('r'), next))
  assert.deepEqual([view().failures.length, view().counts.failed, pages.length], [20, 300, 3])
  assert.equal(new Set(pages.flatMap(({ failures }) => failures.map(({ name }) => name))).size, 300)
})
