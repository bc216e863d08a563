/** Requests of one user take turns, as users do. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { derivation, requestId } from './samples.ts'
import { teach } from './teach.ts'
import { World, type WorldNode } from './world.ts'

const many = (name: string, count: number) =>
  Array.from({ length: count }, (_, at) => derivation(`${name}${at}`))

/** Names in the order in which a node with one processor runs them. */
function runAll(world: World, node: WorldNode, count: number): string[] {
  const names: string[] = []
  for (let at = 0; at < count; at += 1) {
    node.take()
    names.push(...node.names)
    world.pass(1_000)
    node.build()
  }
  return names
}

const countOf = (names: readonly string[], prefix: string): number =>
  names.filter((name) => name.startsWith(prefix)).length

test('turns: one job is next, whatever its user has queued before', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('flood', many('flood', 1_000))
  assert.equal(countOf(runAll(world, node, 3), 'flood'), 3)
  world.pass(10 * 60_000, 10_000)
  world.submit('single', [derivation('single')])
  // The one that runs ends first.
  assert.deepEqual(runAll(world, node, 2)[1], 'single')
})

test('turns: what came later does not pass what came before either', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  for (const name of ['a', 'b', 'c']) {
    world.submit(name, many(name, 40))
    runAll(world, node, 10)
  }
  const next = runAll(world, node, 30)
  for (const name of ['a', 'b', 'c']) assert.equal(countOf(next, name), 10, next.join())
})

test('turns: they are counted in processor time, not in jobs', () => {
  const world = new World()
  const long = many('long', 40)
  const short = many('short', 40)
  teach(world, long, 30_000)
  teach(world, short, 3_000)
  const node = world.node('n1', { cpus: 1 })
  world.submit('long', long)
  world.submit('short', short)
  const names = runAll(world, node, 22)
  assert(countOf(names, 'long') <= 3, names.join())
})

test('turns: a higher priority goes first, and waiting makes up for a lower one without passing it', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('low', many('low', 60), { priority: 40 })
  world.submit('high', many('high', 60), { priority: 50 })
  const before = runAll(world, node, 10)
  // The first one had begun.
  assert.equal(countOf(before, 'high'), 9, before.join())
  world.pass(11 * 60_000)
  // Now both have had, and get, the same.
  const all = [...before, ...runAll(world, node, 30)]
  assert(Math.abs(countOf(all, 'high') - 20) <= 1, all.join())
})

test('turns: a boosted job goes before others of its request and of other requests', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('a', many('a', 5))
  world.submit('b', many('b', 5))
  world.apply({
    type: 'lever',
    lever: { kind: 'boost', target: { request: requestId('a'), derivation: 'a4' }, priority: 100 },
    by: 'ann',
  })
  assert.equal(runAll(world, node, 2)[1], 'a4')
})

/** Runs jobs while a new request with one job comes for each of them that ends, so that two always wait. */
function runBesideStream(world: World, node: WorldNode, stream: readonly Derivation[]): string[] {
  const names: string[] = []
  const left = [...stream]
  const submitNext = (): void => {
    const next = left.shift()
    if (next !== undefined) world.submit(next.name, [next])
  }
  submitNext()
  submitNext()
  while (left.length > 0) {
    names.push(...runAll(world, node, 1))
    if (stream.some(({ name }) => name === names.at(-1))) submitNext()
  }
  return names
}

test('turns: a short job is not passed by all long ones that come after it', () => {
  const world = new World()
  const stream = many('long', 30)
  const short = derivation('short')
  teach(world, stream, 30_000)
  teach(world, [short], 1_000)
  const node = world.node('n1', { cpus: 1 })
  world.submit('first', [derivation('first')])
  world.submit('short', [short])
  const names = runBesideStream(world, node, stream)
  assert(names.slice(0, 5).includes('short'), names.join())
})

test('turns: a request with many jobs gets its part beside a stream of small ones', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('big', many('big', 100))
  const names = runBesideStream(world, node, many('small', 60))
  const part = countOf(names, 'big') / names.length
  assert(part >= 0.2 && part <= 0.5, names.join())
})
