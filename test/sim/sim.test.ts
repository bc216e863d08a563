/** Runs a few seeds of the simulation. `npm run sim` runs more. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { IS_SAMPLE, sampleOf } from '../support/sample.ts'
import { DEEDS } from './sim-liar.ts'
import { Simulation, type SimOptions, type SimReport } from './simulation.ts'

/** Regression seeds for six nodes. */
const REGRESSIONS: readonly number[] = [
  // A fetch that no node could run waited for its request to be unbound, although fetches ignore bindings.
  662_216_881,
  // An attempt's extra CPUs were not reclaimed after the coordinator had ended the attempt.
  236_647_300,
  // After a restart, an ended attempt was counted with its initial CPU grant.
  5_001_188,
  // A wait limit's deadline outlived its job.
  7_000_159,
]

function runSeeds(first: number, count: number, options: Omit<SimOptions, 'seed'>): SimReport[] {
  return Array.from({ length: sampleOf(count) }, (_, at) =>
    new Simulation({ seed: first + at, ...options }).run(),
  )
}

test('simulation: all invariants hold with 8 nodes', () => {
  const reports = runSeeds(1, 30, { nodeCount: 8 })
  if (IS_SAMPLE) return
  // Guard against a vacuous pass.
  const total = (of: (report: SimReport) => number): number =>
    reports.reduce((sum, report) => sum + of(report), 0)
  assert(total(({ crashes }) => crashes) > 30)
  assert(total(({ requests }) => requests.done) > 60)
  assert(total(({ requests }) => requests.failed) > 10)
  assert(total(({ copies }) => copies) > 60)
  assert(total(({ unreached }) => unreached) > 0)
})

test('simulation: all invariants hold in meshes of 1, 2 and 20 nodes', () => {
  for (const nodeCount of [1, 2, 20]) runSeeds(1_000, 4, { nodeCount })
})

test('simulation: all invariants hold when journal records and messages are serialized', () => {
  runSeeds(2_000, 3, { nodeCount: 4, isEncoded: true })
})

test('simulation: all invariants hold with verified jobs', () => {
  runSeeds(3_000, 5, { nodeCount: 8, isCompared: true })
  runSeeds(3_100, 3, { nodeCount: 4, isCompared: true, isEncoded: true })
})

test("simulation: no job waits for a node beyond its request's limit", () => {
  runSeeds(4_000, 30, { nodeCount: 6, isHasty: true })
  // Regression: splitting a shared job reset the wait times of its waiters.
  new Simulation({ seed: 85, nodeCount: 6, isHasty: true }).run()
})

test('simulation: all invariants hold where requests are submitted in parts', () => {
  runSeeds(5_000, 12, { nodeCount: 6, isInParts: true })
  runSeeds(5_100, 3, { nodeCount: 4, isInParts: true, isCompared: true, isEncoded: true })
})

test('simulation: all invariants hold where builds send their jobs to slots', () => {
  const reports = runSeeds(6_000, 8, { nodeCount: 4, isDirect: true })
  assert(IS_SAMPLE || reports.reduce((sum, { directJobs }) => sum + directJobs, 0) > 100)
  runSeeds(6_100, 2, { nodeCount: 2, isDirect: true, isEncoded: true })
  // A worker came back with a slot that the root had given up, and its CPU was granted again.
  runSeeds(6_119, 1, { nodeCount: 4, isDirect: true })
})

test('simulation: a store path has one content among builds, imports and uploads', () => {
  const reports = runSeeds(8_000, 10, { nodeCount: 5, isNix: true })
  assert(IS_SAMPLE || reports.reduce((sum, { replacedClosures }) => sum + replacedClosures, 0) > 50)
  runSeeds(8_100, 2, { nodeCount: 4, isNix: true, isCompared: true, isEncoded: true })
})

test('simulation: no lie about a store path reaches another member, and honest builds succeed', () => {
  const reports = runSeeds(9_000, 20, { nodeCount: 4, isNix: true })
  if (IS_SAMPLE) return
  const missing = DEEDS.filter((deed) => reports.every(({ deeds }) => deeds[deed] === undefined))
  assert.deepEqual(missing, [])
})

test('simulation: all invariants hold for the regression seeds', () => {
  for (const seed of REGRESSIONS) new Simulation({ seed, nodeCount: 6 }).run()
  // A cached result was rejected for lacking tools that no eligible node had.
  new Simulation({ seed: 500_021_110, nodeCount: 9 }).run()
})

test('simulation: a run is determined by its seed', () => {
  const [first, again, other] = [7, 7, 8].map((seed) =>
    new Simulation({ seed, nodeCount: 8 }).run(),
  )
  assert.deepEqual(first, again)
  assert.notEqual(first?.traceHash, other?.traceHash)
})
