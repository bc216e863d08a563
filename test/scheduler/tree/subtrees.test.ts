/** Tests granting jobs to relays according to the capacity that they offer. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobClassIdOf } from '../../../src/scheduler/match/requirement-wire.ts'
import type { SyncMessage } from '../../../src/wire/work/work-messages.ts'
import { derivation, environment, GIB } from '../samples.ts'
import { teach } from '../teach.ts'
import { liveOf, World, type WorldNode } from '../world.ts'
import { requirementOf } from '../../../src/scheduler/match/requirements.ts'

interface Offered {
  readonly slots?: number
  readonly count: number
  readonly speed?: number
  readonly freeInMs?: number
}

/** Reports how many jobs of the waiting step's class the relay's subtree can take. */
function offer(world: World, node: WorldNode, seq: number, name: string, offered: Offered): void {
  const step = world.step(name, name)
  const requirement = requirementOf([step])
  const message: SyncMessage = {
    type: 'sync',
    seq,
    ackSeq: seq,
    state: 'ready',
    note: '',
    environments: [environment()],
    capacity: { cpus: 64, memoryBytes: 64 * GIB, diskBytes: 64 * GIB },
    running: [],
    finished: [],
    bundle: {
      slots: offered.slots ?? offered.count,
      cpus: { total: 64, busy: 0 },
      offers: [
        {
          class: jobClassIdOf(requirement),
          environment: 0,
          count: offered.count,
          speed: offered.speed ?? 1,
          freeInMs: offered.freeInMs ?? 0,
        },
      ],
    },
  }
  world.apply({ type: 'sync', peerId: node.peerId, message, results: new Map() })
}

const nodeOf = (world: World, name: string): string | undefined =>
  liveOf(world.step(name, name))[0]?.node.name

const submit = (world: World, name: string): void => {
  world.submit(name, [derivation(name)])
}

test('subtrees: a relay gets no more jobs than it has offered to take', () => {
  const world = new World()
  const middle = world.node('middle', { environments: [] })
  for (const name of ['a', 'b', 'c']) submit(world, name)
  offer(world, middle, 10, 'a', { count: 2 })
  assert.deepEqual(
    ['a', 'b', 'c'].map((name) => nodeOf(world, name)),
    ['middle', 'middle', undefined],
  )
  assert.equal(middle.entry.allocated.cpus >= 0, true)
  offer(world, middle, 11, 'c', { count: 3 })
  assert.equal(nodeOf(world, 'c'), 'middle')
})

test('subtrees: a job goes to a subtree or a direct worker, whichever is faster', () => {
  const world = new World()
  const middle = world.node('middle', { environments: [] })
  submit(world, 'a')
  submit(world, 'b')
  assert.equal(nodeOf(world, 'a'), undefined)
  teach(world, [derivation('a'), derivation('b')], 30_000)
  const own = world.node('own', { speed: 2, cpus: 1, environments: [environment({ base: 'b' })] })
  assert.equal(nodeOf(world, 'a'), 'own')
  offer(world, middle, 10, 'b', { count: 1, speed: 4 })
  assert.equal(nodeOf(world, 'b'), 'middle')
  assert.equal(own.entry.allocated.cpus, 1)
})

test('subtrees: a job skips a slow idle node if a subtree will soon have a faster node free', () => {
  const world = new World()
  const middle = world.node('middle', { environments: [] })
  submit(world, 'a')
  teach(world, [derivation('a')], 60_000)
  offer(world, middle, 10, 'a', { slots: 1, count: 0, speed: 4, freeInMs: 5_000 })
  world.node('slow', { speed: 1 })
  assert.equal(nodeOf(world, 'a'), undefined)
  const { job } = world.step('a', 'a')
  assert(job !== undefined)
  assert.equal(world.scheduler.placement.stateOf(job)?.kind, 'held-for')
  offer(world, middle, 11, 'a', { count: 1, speed: 4 })
  assert.equal(nodeOf(world, 'a'), 'middle')
})
