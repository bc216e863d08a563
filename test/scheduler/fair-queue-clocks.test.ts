/** Tests fair queueing among the requests of one user. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { derivation, requestId } from './samples.ts'
import { teach } from './teach.ts'
import { World, type WorldNode } from './world.ts'

const many = (name: string, count: number) =>
  Array.from({ length: count }, (_, at) => derivation(`${name}${at}`))

/** Returns the job names in the order in which a one-CPU node runs them. */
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

test('fair-queue-clocks: a single-job request runs next, however many jobs its user has queued', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('flood', many('flood', 1_000))
  assert.equal(countOf(runAll(world, node, 3), 'flood'), 3)
  world.pass(10 * 60_000, 10_000)
  world.submit('single', [derivation('single')])
  // The running job finishes first.
  assert.deepEqual(runAll(world, node, 2)[1], 'single')
})

test("fair-queue-clocks: a user's earlier and later requests get equal shares of the CPUs", () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  for (const name of ['a', 'b', 'c']) {
    world.submit(name, many(name, 40))
    runAll(world, node, 10)
  }
  const next = runAll(world, node, 30)
  for (const name of ['a', 'b', 'c']) assert.equal(countOf(next, name), 10, next.join())
})

test('fair-queue-clocks: fairness between requests is measured in CPU time, not in jobs', () => {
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

test('fair-queue-clocks: a higher priority goes first, and aging lets a lower priority catch up but not overtake', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('low', many('low', 60), { priority: 40 })
  world.submit('high', many('high', 60), { priority: 50 })
  const before = runAll(world, node, 10)
  // The first low-priority job had already started.
  assert.equal(countOf(before, 'high'), 9, before.join())
  world.pass(11 * 60_000)
  // After aging, both requests get equal shares.
  const all = [...before, ...runAll(world, node, 30)]
  assert(Math.abs(countOf(all, 'high') - 20) <= 1, all.join())
})

test('fair-queue-clocks: a boosted job goes before others of its request and of other requests', () => {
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

/** Runs jobs while submitting single-job requests from `stream`, so that two of them are always pending. */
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

test('fair-queue-clocks: a stream of long jobs does not starve a short job', () => {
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

test('fair-queue-clocks: a large request gets its share alongside a stream of small requests', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 1 })
  world.submit('big', many('big', 100))
  const names = runBesideStream(world, node, many('small', 60))
  const part = countOf(names, 'big') / names.length
  assert(part >= 0.2 && part <= 0.5, names.join())
})
