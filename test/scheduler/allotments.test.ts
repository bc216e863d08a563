/** Tests CPU allotments of running attempts, which shrink for waiting jobs and grow into unused capacity. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { isAttemptLive } from '../../src/scheduler/state/model.ts'
import { derivation, GIB } from './samples.ts'
import { broken, liveOf, World, type WorldNode } from './world.ts'

const wide = (name: string, cpus: number, cpusMax: number) => derivation(name, { cpus, cpusMax })

function allotted(world: World, name: string): number | undefined {
  return liveOf(world.step('r', name))[0]?.allotted
}

/** Returns the CPU allotment that the node received for the derivation's only attempt. */
function told(node: WorldNode, world: World, name: string): number | undefined {
  const [attempt] = liveOf(world.step('r', name))
  return attempt === undefined ? undefined : node.allotments.get(attempt.id)
}

test('allotments: a job gets the free CPUs within its range, and shrinks for a later job', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  world.submit('r', [wide('wide', 2, 16)])
  node.take()
  assert.equal(allotted(world, 'wide'), 8)
  world.pass(2_000)
  assert.equal(told(node, world, 'wide'), 8)
  world.submit('s', [derivation('narrow', { cpus: 3 })])
  world.pass(1_000)
  assert.equal(allotted(world, 'wide'), 5)
  assert.equal(told(node, world, 'wide'), 5)
  assert.deepEqual(node.names.toSorted(), ['narrow', 'wide'])
  assert.equal(node.entry.allocated.cpus, 8)
})

test('allotments: freed CPUs go to a running job, up to its maximum', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  world.submit('r', [wide('wide', 1, 6), derivation('narrow', { cpus: 4 })])
  world.pass(2_000)
  assert.equal(allotted(world, 'wide'), 4)
  node.build(node.grantOf('narrow').attempt.id)
  world.pass(2_000)
  assert.equal(allotted(world, 'wide'), 6, 'no more than its most')
  assert.equal(told(node, world, 'wide'), 6)
  assert.equal(node.entry.allocated.cpus, 6)
})

test("allotments: jobs granted together share the node's CPUs", () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  world.submit(
    'r',
    ['a', 'b', 'c', 'd'].map((name) => wide(name, 1, 8)),
  )
  node.take()
  world.pass(3_000)
  assert.equal(node.running.size, 4)
  const cpus = ['a', 'b', 'c', 'd'].map((name) => allotted(world, name) ?? 0)
  assert.equal(
    cpus.reduce((sum, each) => sum + each),
    8,
  )
  assert(Math.min(...cpus) >= 1)
})

test('allotments: no attempt shrinks for a job that could not run on the node anyway', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8, memoryBytes: 4 * GIB })
  world.submit('r', [derivation('wide', { cpus: 1, cpusMax: 8, memoryBytes: 3 * GIB })])
  node.take()
  world.submit('s', [derivation('big', { cpus: 2, memoryBytes: 2 * GIB })])
  world.submit('t', [derivation('elsewhere', { features: ['gpu'] })])
  world.submit('u', [derivation('huge', { cpus: 9 })])
  world.pass(5_000)
  assert.equal(allotted(world, 'wide'), 8)
})

test("allotments: an attempt's CPU count changes at most once a second", () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  world.submit('r', [wide('wide', 1, 8)])
  node.take()
  world.pass(2_000)
  world.submit('s', [derivation('first')])
  assert.equal(allotted(world, 'wide'), 7)
  world.submit('t', [derivation('second')])
  assert.equal(allotted(world, 'wide'), 7, 'it was changed just now')
  world.pass(900)
  assert.equal(allotted(world, 'wide'), 7)
  world.pass(1_000)
  assert.equal(allotted(world, 'wide'), 6)
  assert.equal(node.running.size, 3)
})

test('allotments: an overcommitted node shrinks its jobs, and neither stops nor starts any', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  world.submit('r', [wide('wide', 2, 5), derivation('narrow', { cpus: 3 })])
  node.take()
  world.pass(2_000)
  assert.deepEqual([allotted(world, 'wide'), node.running.size], [5, 2])
  node.capacity = { ...node.capacity, cpus: 4 }
  node.tell()
  world.submit('s', [derivation('later')])
  world.pass(3_000)
  assert.equal(node.running.size, 2)
  assert.equal(allotted(world, 'wide'), 2, 'down to its least and no further')
  assert.equal(told(node, world, 'wide'), 2)
  assert.equal(node.entry.allocated.cpus, 5)
  node.capacity = { ...node.capacity, cpus: 8 }
  world.pass(3_000)
  assert.equal(node.running.size, 3)
  assert.equal(allotted(world, 'wide'), 4)
})

test('allotments: after a coordinator restart, allotments shrink again to fit the node', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  world.submit('r', [wide('wide', 2, 8)])
  node.take()
  world.pass(2_000)
  world.submit('s', [derivation('narrow', { cpus: 3 })])
  world.pass(2_000)
  assert.equal(allotted(world, 'wide'), 5)
  world.restart()
  node.up()
  world.pass(2_000)
  assert.equal(node.running.size, 2)
  assert.equal(allotted(world, 'wide'), 5, 'it shrank again: the other still runs')
  assert.equal(node.entry.allocated.cpus, 8)
})

test('allotments: under random load, each job stays within its CPU range and the node within its capacity', async () => {
  const jobs = fc.record({
    min: fc.integer({ min: 1, max: 4 }),
    more: fc.integer({ min: 0, max: 8 }),
    at: fc.integer({ min: 0, max: 5 }),
    ends: fc.boolean(),
  })
  await fc.assert(
    fc.property(
      fc.array(jobs, { maxLength: 14 }),
      fc.integer({ min: 4, max: 12 }),
      (list, cpus) => {
        const world = new World()
        const node = world.node('n1', { cpus })
        for (const [index, { min, more, at, ends }] of list.entries()) {
          world.submit(`r${index}`, [wide(`d${index}`, min, min + more)])
          world.pass(at * 400)
          node.take()
          const [oldest] = node.attempts
          if (ends && oldest !== undefined) node.build(oldest)
          let sum = 0
          for (const attempt of node.entry.attempts) {
            if (!isAttemptLive(attempt)) continue
            const needs = [...attempt.job.waiters][0]?.derivation.needs.cpus
            assert(needs !== undefined)
            assert(attempt.allotted >= needs.min && attempt.allotted <= needs.max)
            sum += attempt.allotted
          }
          assert(sum <= cpus, `${sum} of ${cpus}`)
          assert.equal(node.entry.allocated.cpus, sum)
        }
        // No waiting job would fit even if all running jobs shrank to their minimum.
        world.pass(5_000)
        let least = 0
        for (const attempt of node.entry.attempts)
          least += [...attempt.job.waiters][0]?.derivation.needs.cpus.min ?? 0
        for (const queue of world.scheduler.queues.all)
          assert(queue.requirement.cpusMin > cpus - least, 'room could be made')
      },
    ),
    { numRuns: 60 },
  )
})

test('allotments: a job shrinks for a retry that no other worker can run', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  world.submit('s', [derivation('again')])
  node.take()
  world.submit('r', [wide('wide', 1, 64)])
  node.take()
  node.finish(broken, node.grantOf('again').attempt.id)
  world.pass(30_000)
  assert.deepEqual(node.names.toSorted(), ['again', 'wide'])
  assert.equal(allotted(world, 'wide'), 7)
})

test('allotments: a job shrinks for a second build that no other machine can run', () => {
  const world = new World()
  const busy = world.node('n1', { cpus: 8, loopback: 'm1' })
  world.submit('r', [wide('wide', 1, 64)])
  busy.take()
  const idle = world.node('n2', { cpus: 8, loopback: 'm1' })
  world.submit('s', [derivation('twice', { run: { verify: 2 } })])
  idle.take()
  idle.build()
  world.pass(2_000)
  assert.deepEqual(busy.names.toSorted(), ['twice', 'wide'])
  assert.equal(allotted(world, 'wide'), 7)
})
