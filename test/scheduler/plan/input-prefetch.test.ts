/** Inputs travel before their job exists, to the node that then runs it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { requirementOf } from '../../../src/scheduler/match/requirements.ts'
import { TRANSFERS_PER_STEP_MAX } from '../../../src/scheduler/plan/input-prefetch.ts'
import { makeRequest } from '../../../src/scheduler/state/make-request.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import { derivation, environment, peerOf, requestId, requestWire, sha } from '../samples.ts'
import { World, type WorldNode } from '../world.ts'

const treeOf = (name: string): Entry => ({ kind: 'dir', digest: sha(name), size: 100 })

function farmOf(count: number, cpus = 1): World {
  const world = new World()
  for (let at = 0; at < count; at++) world.node(`w${at}`, { cpus })
  return world
}

function runnerOf(world: World, name: string): WorldNode {
  for (const node of world.nodes) node.take()
  return world.nodes.find(({ names }) => names.includes(name)) ?? assert.fail(`${name} waits`)
}

function finish(world: World, name: string, output = treeOf(name)): WorldNode {
  const node = runnerOf(world, name)
  node.build(node.attempts[node.names.indexOf(name)], output)
  return node
}

const sent = ({ prefetches }: World) =>
  prefetches.map(({ entries, from, to }) => ({ entries, from, to }))

const join = (features: string[] = []): Derivation[] => [
  derivation('a'),
  derivation('b'),
  derivation('c', { after: ['a', 'b'], features }),
]

for (const [early, late] of ['ab', 'ba'])
  test(`prefetch: the output of ${early} goes to the node of ${late}, which then runs their dependent`, () => {
    const world = farmOf(5)
    world.submit('r', join())
    assert.deepEqual(sent(world), [])
    const { peerId } = finish(world, early ?? '')
    const next = runnerOf(world, late ?? '')
    assert.deepEqual(sent(world), [
      { entries: [treeOf(early ?? '')], from: [peerId], to: [next.peerId] },
    ])
    finish(world, late ?? '')
    assert.equal(runnerOf(world, 'c').name, next.name)
    assert.equal(world.prefetches.length, 1)
  })

test('prefetch: sources travel while the last dependency runs, for one of its dependents', () => {
  const world = farmOf(3)
  const withSource = (name: string): Derivation => {
    const one = derivation(name, { after: ['a'] })
    return { ...one, inputs: { ...one.inputs, src: { kind: 'entry', entry: treeOf(name) } } }
  }
  world.submit('r', [derivation('a'), withSource('b'), withSource('c')])
  const to = [runnerOf(world, 'a').peerId]
  assert.deepEqual(sent(world), [{ entries: [treeOf('b')], from: [peerOf('entry')], to }])
})

test('prefetch: nothing goes to a node that has it or cannot run the job, and no small file goes anywhere', () => {
  const cases: Record<string, (world: World) => void> = {
    'it has the output': (world) => {
      world.submit('r', join())
      world.providers.set(sha('a'), [runnerOf(world, 'b').peerId])
      finish(world, 'a')
    },
    'it lacks a feature': (world) => {
      world.submit('r', join(['gpu']))
      world.node('gpu', { environments: [environment({ features: ['gpu'] })] })
      finish(world, 'a')
    },
    'the output is small': (world) => {
      world.submit('r', join())
      runnerOf(world, 'a').build()
    },
    'other jobs wait for its CPU': (world) => {
      world.submit('r', [...join(), ...['x', 'y', 'z'].map((name) => derivation(name))])
      finish(world, 'a')
    },
  }
  for (const [why, run] of Object.entries(cases)) {
    const world = farmOf(2)
    run(world)
    assert.deepEqual(sent(world), [], why)
  }
})

test('prefetch: the outputs for a job with many dependencies go to one node, once each, up to a limit', () => {
  const names = Array.from({ length: 200 }, (_, at) => `o${at}`)
  const world = farmOf(4, 50)
  world.submit('r', [
    ...names.map((name) => derivation(name)),
    derivation('link', { after: names }),
  ])
  for (const name of names.toReversed()) finish(world, name)
  const all = sent(world)
  assert.equal(new Set(all.flatMap(({ entries }) => entries)).size, TRANSFERS_PER_STEP_MAX)
  assert.equal(all.length, TRANSFERS_PER_STEP_MAX)
  assert.deepEqual([...new Set(all.flatMap(({ to }) => to))], [runnerOf(world, 'link').peerId])
})

test('prefetch: an upload goes to as many suitable idle nodes as it has jobs, and these get them', () => {
  const world = farmOf(2)
  const environments = [environment({ features: ['gpu'] })]
  const suitable = ['g1', 'g2', 'g3', 'g4'].map((name, at) =>
    world.node(name, { cpus: 1, environments, speed: 1 + at / 100 }),
  )
  const graph = ['a', 'b'].map((name) => derivation(name, { features: ['gpu'] }))
  const requirement = requirementOf(makeRequest(requestWire('r', graph), 0).steps.values())
  const part = { type: 'uploaded', request: requestId('r'), from: peerOf('entry') } as const
  world.apply({ ...part, tree: treeOf('0') })
  world.apply({ ...part, tree: treeOf('1'), jobs: { count: 2, requirement } })
  world.apply({ ...part, tree: treeOf('2') })
  const to = suitable
    .toReversed()
    .slice(0, 2)
    .map(({ peerId }) => peerId)
  assert.deepEqual(
    sent(world),
    ['1', '2'].map((name) => ({ entries: [treeOf(name)], from: [part.from], to })),
  )
  world.submit('r', graph)
  assert.deepEqual(new Set(['a', 'b'].map((name) => runnerOf(world, name).peerId)), new Set(to))
})
