/** Tests leases that a worker with short jobs receives before it has a free CPU. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { busyCpusOf } from '../../../src/scheduler/nodes/node-resource-tracker.ts'
import type { SchedulerContext } from '../../../src/scheduler/state/scheduler-context.ts'
import type { NodeEntry } from '../../../src/scheduler/state/node-entry.ts'
import { LeasePrefetch } from '../../../src/scheduler/tree/lease-prefetch.ts'
import type { FinishedAttempt } from '../../../src/wire/work/work-messages.ts'
import { derivation, GIB } from '../samples.ts'
import { teach } from '../teach.ts'
import { TreeWorld, type TreeNode } from '../tree-world.ts'
import { failed, liveOf, World } from '../world.ts'

/** Submits one request per job of `durationMs`, and returns the node that got each job. */
function grantedTo(
  world: World,
  names: readonly string[],
  durationMs: number,
  options: Parameters<typeof derivation>[1] = {},
): (string | undefined)[] {
  return names.map((name) => {
    teach(world, [derivation(name, options)], durationMs)
    world.submit(name, [derivation(name, options)])
    return liveOf(world.step(name, name))[0]?.node.name
  })
}

test('lease-prefetch: a busy worker gets as many extra short jobs as it offers to queue, but an idle worker is preferred', () => {
  const world = new World()
  const busy = world.node('busy', { cpus: 1 })
  busy.ahead = { cpus: 2, waitMs: 50 }
  busy.sync()
  assert.deepEqual(grantedTo(world, ['a', 'b'], 100), ['busy', 'busy'])
  world.node('free', { cpus: 1 })
  assert.deepEqual(grantedTo(world, ['c', 'd', 'e'], 100), ['free', 'busy', undefined])
})

test('lease-prefetch: a long job is not queued on a busy worker', () => {
  const world = new World()
  const busy = world.node('busy', { cpus: 1 })
  busy.ahead = { cpus: 2, waitMs: 50 }
  busy.sync()
  assert.deepEqual(grantedTo(world, ['a', 'b'], 5_000), ['busy', undefined])
})

test("lease-prefetch: a job is not queued on a busy worker if it exceeds the worker's total CPUs or free memory", () => {
  const world = new World()
  const busy = world.node('busy', { cpus: 1, memoryBytes: 4 * GIB })
  busy.ahead = { cpus: 8, waitMs: 50 }
  busy.sync()
  assert.deepEqual(grantedTo(world, ['a'], 100, { memoryBytes: 3 * GIB }), ['busy'])
  assert.deepEqual(grantedTo(world, ['wide'], 100, { cpus: 2 }), [undefined])
  assert.deepEqual(grantedTo(world, ['b'], 100, { memoryBytes: 3 * GIB }), [undefined])
  assert.deepEqual(grantedTo(world, ['c'], 100), ['busy'])
})

/** Sets up a root and a one-CPU child that has run short jobs. */
function quickLeaf(): {
  readonly world: TreeWorld
  readonly root: TreeNode
  readonly leaf: TreeNode
} {
  const world = new TreeWorld()
  const root = world.node('root')
  const leaf = world.node('leaf', { parent: root, cpus: 1 })
  world.pass(25_000)
  for (const name of ['1', '2', '3', '4']) {
    root.submit(name, [derivation('d')])
    leaf.finish()
  }
  teach(root, [derivation('a'), derivation('b'), derivation('c')], 100)
  return { world, root, leaf }
}

test('lease-prefetch: a worker starts its next job without a message from its parent', () => {
  const { root, leaf } = quickLeaf()
  const names = ['a', 'b', 'c']
  root.submit(
    'r',
    names.map((name) => derivation(name)),
    { wanted: names },
  )
  assert.deepEqual(leaf.names, ['a'])
  assert.equal(leaf.relayed.length, 3)
  const [entry] = [...root.scheduler.nodes.values()].filter(({ peerId }) => peerId === leaf.peerId)
  assert(entry !== undefined)
  // Queued leases do not count as busy CPUs.
  assert.deepEqual([entry.allocated.cpus, busyCpusOf(entry)], [3, 1])
  root.isSilent = true
  leaf.finish()
  assert.deepEqual(leaf.names, ['b'])
  leaf.finish()
  assert.deepEqual(leaf.names, ['c'])
})

test('lease-prefetch: a worker gives back a job that is queued behind an unexpectedly long job', () => {
  const { world, root, leaf } = quickLeaf()
  root.submit('r', [derivation('a'), derivation('b')], { wanted: ['a', 'b'] })
  assert.equal(leaf.relayed.length, 2)
  world.pass(3_000)
  assert.deepEqual(leaf.relayed.length, 1)
  assert.equal(liveOf(root.step('r', 'b')).length, 0)
  // The job is not leased to that worker again.
  world.pass(10_000)
  assert.equal(leaf.relayed.length, 1)
})

test('lease-prefetch: shorter jobs allow more queued leases, up to the message limit', () => {
  const offered = (build: number, cpus: number): number | undefined => {
    // oxlint-disable typescript/no-unsafe-type-assertion, typescript/no-unsafe-class-instance-assignment
    const ahead = new LeasePrefetch({ eventTime: { nowMs: 0 } } as SchedulerContext)
    const finished = { outcome: failed, phases: { build } } as FinishedAttempt
    for (let count = 0; count < 4; count += 1) ahead.ended(finished)
    return ahead.offered({ relayed: new Map() } as NodeEntry, cpus)?.cpus
    // oxlint-enable typescript/no-unsafe-type-assertion
  }
  const forOne = [5, 30, 31, 300, 2_001].map((ms) => offered(ms, 1))
  assert.deepEqual(forOne, [32, 15, 9, 1, undefined])
  assert.equal(offered(5, 256), 2_048)
})
