/** Runs each workload with losses: of blobs, of trust in a worker, and of a userland. `npm run sim -- --losses` runs more seeds. */
import { test } from 'node:test'
import { sampleOf } from '../support/sample.ts'
import { DEEDS } from './nix/sim-liar.ts'
import { runSeeds } from './tree/seeds.ts'

const FLAT = { shape: 'flat', hasLosses: true } as const
const TREE = { shape: 'tree', hasLosses: true } as const

test('simulation: all invariants hold with 8 workers', () => {
  runSeeds(
    1,
    30,
    { ...FLAT, workerCount: 8 },
    (total) =>
      total(({ crashes }) => crashes) > 30 &&
      total(({ requests }) => requests.done) > 60 &&
      total(({ requests }) => requests.failed) > 10 &&
      total(({ blobs }) => blobs?.copies) > 60 &&
      total(({ blobs }) => blobs?.unreached) > 0,
  )
})

test('simulation: all invariants hold with 1, 2 and 20 workers', () => {
  for (const workerCount of [1, 2, 20]) runSeeds(1_000, 4, { ...FLAT, workerCount })
})

test('simulation: all invariants hold with losses below relays', () => {
  runSeeds(1_500, 8, { ...TREE, workerCount: 5 })
  runSeeds(1_600, 4, { shape: 'ring', hasLosses: true, workerCount: 5 })
})

test('simulation: all invariants hold with verified jobs', () => {
  runSeeds(3_000, 8, { ...FLAT, workerCount: 8, isCompared: true })
})

test("simulation: no job waits for a node beyond its request's limit", () => {
  runSeeds(4_000, 30, { ...FLAT, workerCount: 6, isHasty: true })
})

test('simulation: all invariants hold where requests are submitted in parts', () => {
  runSeeds(5_000, 12, { hasLosses: true, workerCount: 6, isInParts: true })
})

test('simulation: all invariants hold where builds send their jobs to slots', () => {
  const options = { ...FLAT, workerCount: 4, isDirect: true }
  runSeeds(6_000, 8, options, (total) => total(({ directJobs }) => directJobs) > 100)
})

test('simulation: a store path has one content, no lie about it reaches another member, and honest builds succeed', () => {
  const options = { ...FLAT, workerCount: 4, isNix: true }
  runSeeds(
    9_000,
    20,
    options,
    (total) =>
      total(({ replacedClosures }) => replacedClosures) > 50 &&
      DEEDS.every((deed) => total(({ deeds }) => deeds[deed]) > 0),
  )
})

test('simulation: all invariants hold when the workloads are combined and serialized', () => {
  const combinations = [
    { ...FLAT, isCompared: true, isInParts: true },
    { ...FLAT, isCompared: true, isNix: true },
    { ...TREE, isDirect: true },
    FLAT,
  ]
  for (const options of combinations.slice(0, sampleOf(combinations.length)))
    runSeeds(2_000, 3, { ...options, workerCount: 4, isEncoded: true })
})
