/** Runs a few seeds of the simulation with small stores. `npm run sim -- --disks` runs more. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { FIRST_SEED, IS_SAMPLE, sampleOf } from '../support/sample.ts'
import { DiskSimulation, type DiskOptions } from './disks/disk-simulation.ts'
import type { Holder } from './disks/sim-disks.ts'

const run = (seed: number, options: Partial<DiskOptions> = {}) =>
  new DiskSimulation({ seed, workerCount: 1 + (seed % 3), ...options }).run()

test('simulation with disks: nothing that is needed is evicted, and each request ends', async () => {
  const totals = new Map<string, number>()
  const hasCovered = (): boolean => IS_SAMPLE || totals.values().every((count) => count > 0)
  // Further seeds run until each rare event has occurred.
  for (let at = 0; at < sampleOf(10) || !hasCovered(); at++) {
    assert(at < 200, JSON.stringify([...totals]))
    const report = await run(FIRST_SEED + 21 + at, { explainsEvery: 100 })
    for (const [name, count] of Object.entries(report))
      totals.set(name, (totals.get(name) ?? 0) + count)
  }
})

const REGRESSIONS = [
  [34, 'a request that does not fit ends'],
  [48, 'the sources of a detached request stay while the root is away'],
  [141, 'a parked request does not block a small one'],
  [368, 'a node that has just reconnected keeps a last copy'],
  [399, 'a store that restarts without a root keeps the outputs that a client downloads'],
  [4609, 'a full worker deletes what it has moved without waiting for a transfer that hangs'],
  [7885, 'a relay that reconnects late hands in its last outcome'],
] as const
for (const [seed, what] of REGRESSIONS.slice(-sampleOf(REGRESSIONS.length)))
  test(`simulation with disks: ${what}`, () => assert.doesNotReject(run(seed)))

test('simulation with disks: a seed gives the same run each time', async () => {
  assert.deepEqual(await run(48), await run(48))
})

const IGNORED_HOLDERS = [
  ['pins', 3, /a pin$/],
  ['inputs', 35, /a blob in use$/],
  ['outputs', 3, /a blob in use$/],
  ['sources', 48, /the last copy of a source/],
  ['requests', 2, /the last copy of an output that a request needs/],
  ['clients', 399, /the last copy of an output that the client of \S+ waits for/],
] satisfies [Holder, number, RegExp][]
for (const [without, seed, message] of IGNORED_HOLDERS.slice(0, sampleOf(IGNORED_HOLDERS.length)))
  test(`simulation with disks: a seed fails if stores ignore ${without}`, () =>
    assert.rejects(run(seed, { without }), message))
