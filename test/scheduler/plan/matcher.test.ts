/** Tests the cost of incremental matching, and recovery from missed change notifications. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { derivation, environment, type DerivationOptions } from '../samples.ts'
import { World } from '../world.ts'

test('matcher: if all change notifications are lost, a periodic scan starts the job within five seconds', (context) => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('r', [derivation('a'), derivation('b'), derivation('c')])
  node.take()
  // Drop all further notifications of node changes.
  context.mock.method(world.scheduler.placementIndex, 'takeNews', () => new Map())
  node.build()
  node.take()
  assert.deepEqual(node.names, [])
  world.pass(5_000)
  assert.deepEqual(node.names, ['b'])
  world.submit('later', [derivation('d')])
  node.build()
  world.pass(5_000)
  // It is the turn of the other request.
  assert.deepEqual(node.names, ['d'])
})

/** Sets up `nodeCount` busy nodes and `jobCount` waiting jobs in `classCount` classes. */
function crowd(nodeCount: number, jobCount: number, classCount: number): World {
  const world = new World()
  for (let at = 0; at < nodeCount; at += 1) world.node(`n${at}`, { cpus: 1 })
  const needs = (at: number): DerivationOptions => ({
    memoryBytes: (1 + (at % classCount)) * 2 ** 20,
  })
  const graphs = Math.ceil((jobCount + nodeCount) / 10_000)
  for (let graph = 0; graph < graphs; graph += 1)
    world.submit(
      `r${graph}`,
      Array.from({ length: Math.ceil((jobCount + nodeCount) / graphs) }, (_, at) =>
        derivation(`g${graph}-${at}`, needs(at)),
      ),
    )
  for (const node of world.nodes) node.take()
  return world
}

/** Frees `count` nodes one by one, and returns the mean matching cost per grant. */
function costOf(world: World, count: number): { nodes: number; classes: number; choices: number } {
  const before = world.scheduler.matchingCost
  const grants = world.grantCount
  for (const node of world.nodes.slice(0, count)) node.build()
  assert.equal(world.grantCount - grants, count)
  const { nodes, classes, choices } = world.scheduler.matchingCost
  return {
    nodes: (nodes - before.nodes) / count,
    classes: (classes - before.classes) / count,
    choices: (choices - before.choices) / count,
  }
}

test('matcher: the cost of a grant depends on the number of classes, and barely on nodes or jobs', () => {
  const few = costOf(crowd(16, 200, 8), 16)
  const manyJobs = costOf(crowd(16, 9_000, 8), 16)
  const manyNodes = costOf(crowd(512, 200, 8), 16)
  for (const cost of [few, manyJobs, manyNodes]) {
    assert(cost.choices <= 3, `${cost.choices} choices`)
    assert(cost.classes <= 4 * 8, `${cost.classes} classes`)
  }
  // Each search visits about twice as many nodes as the index tree is deep.
  assert(few.nodes <= 3 * 2 * 4, `${few.nodes} nodes`)
  assert(manyNodes.nodes <= 3 * 2 * 9, `${manyNodes.nodes} nodes`)
  assert(manyJobs.nodes <= few.nodes + 1, `${manyJobs.nodes} nodes`)
})

test('matcher: no nodes are examined if nothing has changed', () => {
  const world = crowd(16, 200, 8)
  world.pass(1_000)
  const before = world.scheduler.matchingCost
  for (const node of world.nodes) node.sync()
  world.apply({ type: 'tick' })
  const { nodes, choices } = world.scheduler.matchingCost
  assert.deepEqual([nodes - before.nodes, choices - before.choices], [0, 0])
})

test('matcher: jobs with different needs cost linear work when they arrive, and none while nothing happens', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  const jobs = Array.from({ length: 2_000 }, (_, at) =>
    derivation(`j${at}`, { features: ['gpu'], memoryBytes: (1 + at) * 2 ** 10 }),
  )
  world.submit('r', jobs)
  const { classes, choices } = world.scheduler.matchingCost
  assert(classes <= 2 * 2_000 && choices <= 2 * 2_000, `${classes} classes, ${choices} choices`)
  world.pass(10_000)
  const before = world.scheduler.matchingCost
  assert(before.queued >= 2_000, `${before.queued} jobs were queued`)
  world.pass(120_000)
  assert.deepEqual(world.scheduler.matchingCost, before)
  const able = world.node('n2', { cpus: 1, environments: [environment({ features: ['gpu'] })] })
  able.take()
  assert.deepEqual([node.names.length, able.names.length], [0, 1])
})
