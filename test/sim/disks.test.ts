/** Runs a few seeds of the simulation with small stores. `npm run sim -- --disks` runs more. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { IS_SAMPLE, sampleOf } from '../support/sample.ts'
import type { Holder } from './disks/sim-disks.ts'
import { Simulation, type SimOptions } from './simulation.ts'

const run = (seed: number, options: Partial<SimOptions> = {}) =>
  new Simulation({ seed, nodeCount: 1 + (seed % 4), disks: {}, ...options }).runAsync()

test('simulation with disks: nothing that is needed is evicted, and each request ends', async () => {
  const totals = {
    evictions: 0,
    pins: 0,
    optionalCopies: 0,
    refusedCopies: 0,
    downloads: 0,
    vanished: 0,
  }
  for (let seed = 1; seed <= sampleOf(20); seed++) {
    const { disks = assert.fail() } = await run(seed, { isInParts: seed % 5 === 0 })
    for (const name of [
      'evictions',
      'pins',
      'optionalCopies',
      'refusedCopies',
      'downloads',
      'vanished',
    ] as const)
      totals[name] += disks[name]
  }
  assert(IS_SAMPLE || Object.values(totals).every((count) => count > 0), JSON.stringify(totals))
})

test('simulation with disks: requests end although only a full worker has their userland', async () => {
  assert((await run(126)).requests.failed > 0)
})

test('simulation with disks: a seed gives the same run each time', async () => {
  assert.deepEqual(await run(3), await run(3))
})

for (const [without, seed, message] of [
  ['pins', 2, /a pin$/],
  ['inputs', 33, /a blob in use$/],
  ['outputs', 13, /a blob in use$/],
  ['requests', 2, /the last copy of an output that a request needs/],
  ['clients', 24, /the last copy of an output that the client of \S+ waits for/],
] satisfies [Holder, number, RegExp][])
  test(`simulation with disks: a seed fails if stores ignore ${without}`, () =>
    assert.rejects(run(seed, { disks: { without } }), message))
