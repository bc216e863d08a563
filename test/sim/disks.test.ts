/** Runs a few seeds of the simulation with small stores. `npm run sim -- --disks` runs more. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { IS_SAMPLE, sampleOf } from '../support/sample.ts'
import { DiskSimulation, type DiskOptions } from './disks/disk-simulation.ts'
import type { Holder } from './disks/sim-disks.ts'

const run = (seed: number, options: Partial<DiskOptions> = {}) =>
  new DiskSimulation({ seed, workerCount: 1 + (seed % 3), ...options }).run()

test('simulation with disks: nothing that is needed is evicted, and each request ends', async () => {
  const totals = new Map<string, number>()
  for (let seed = 21; seed <= 20 + sampleOf(20); seed++)
    for (const [name, count] of Object.entries(await run(seed, { explainsEvery: 100 })))
      totals.set(name, (totals.get(name) ?? 0) + count)
  assert(IS_SAMPLE || totals.values().every((count) => count > 0), JSON.stringify([...totals]))
})

for (const [seed, what] of [
  [34, 'a request that does not fit ends'],
  [48, 'the sources of a detached request stay while the root is away'],
  [141, 'a parked request does not block a small one'],
  [368, 'a node that has just reconnected keeps a last copy'],
  [399, 'a store that restarts without a root keeps the outputs that a client downloads'],
  [4609, 'a full worker deletes what it has moved without waiting for a transfer that hangs'],
  [7885, 'a relay that reconnects late hands in its last outcome'],
] as const)
  test(`simulation with disks: ${what}`, () => assert.doesNotReject(run(seed)))

test('simulation with disks: a seed gives the same run each time', async () => {
  assert.deepEqual(await run(3), await run(3))
})

for (const [without, seed, message] of [
  ['pins', 3, /a pin$/],
  ['inputs', 35, /a blob in use$/],
  ['outputs', 3, /a blob in use$/],
  ['sources', 48, /the last copy of a source/],
  ['requests', 2, /the last copy of an output that a request needs/],
  ['clients', 399, /the last copy of an output that the client of \S+ waits for/],
] satisfies [Holder, number, RegExp][])
  test(`simulation with disks: a seed fails if stores ignore ${without}`, () =>
    assert.rejects(run(seed, { without }), message))
