/** Seeds of whole trees, as many as an ordinary test run has time for. `npm run sim` runs more. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { derivedId } from '../../../src/base/random.ts'
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import { derivation, requestId, requestWire } from '../../scheduler/samples.ts'
import type { Plan } from '../workload.ts'
import { runFarm } from './farm.ts'
import { makeFarm, type Shape } from './topology.ts'
import { TreeSimulation, type Mood, type TreeOptions, type TreeReport } from './tree-simulation.ts'

/** Each of these broke an invariant once; what was wrong then is said above it. */
const REGRESSIONS: readonly (readonly [
  seed: number,
  shape: Shape,
  mood: Mood,
  workerCount: number,
])[] = [
  // Programs that a job declares were not asked for below the first level.
  [1, 'flat', 'none', 3],
  // Of a ring of three nobody let go: whoever saw it did not say so to the others.
  [3, 'ring', 'none', 3],
  // After a restart of the root a stored result was not used, as its builder was not back yet.
  [13, 'flat', 'gentle', 4],
  // A job that does not wait failed while the nodes of a restarted middle were on their way back.
  [31, 'tree', 'gentle', 4],
  // And while one node was away from a middle that was there.
  [65, 'tree', 'gentle', 4],
  // A leaf that was cut off answered for what only others could build.
  [23, 'flat', 'gentle', 4],
  // Who is below whom was forgotten when word of a move came by two ways, and the ring was never left for good.
  [43, 'ring', 'rough', 5],
  // The head of a ring cancelled its own request: its word to those above came back to it.
  [30, 'ring', 'rough', 5],
  // Two told of one attempt, and its reservation went to and fro between them.
  [39, 'ring', 'gentle', 5],
  // A new life of a node was given what an earlier one had begun below it.
  [75, 'tree', 'rough', 5],
  // Leases were passed on after their end.
  [33, 'tree', 'rough', 5],
  // Processors were added that others had by then.
  [1080, 'tree', 'rough', 3],
  // What was given up on a silent node still ran there when the next was begun.
  [1110, 'tree', 'rough', 8],
  // A drain went round a ring and was inherited for ever.
  [1080, 'ring', 'rough', 3],
  // A job kept away from the node that had failed it, for a subtree that could not run it.
  [2010, 'tree', 'rough', 6],
  [1283, 'ring', 'rough', 6],
  // A whole subtree was put in quarantine for one node of it.
  [1101, 'ring', 'rough', 8],
]

/** The same of sweeps, in which the seed gives shape and mood as well; each with six workers. */
const SWEPT: readonly number[] = [
  // A subtree that had left made a userland seem to have a program of another of its machines.
  7_101_936,
  // Room of a run that was taken back was given away before its machine had ended it.
  5_000_624,
  // What is left of a lease was counted from the last event, not from the message that passed it on.
  5_001_388,
  // A node that came back by way of another one was counted with what it ran before and what it runs now.
  251,
  // An attempt was begun on two nodes.
  777_030,
  // A job that does not wait failed while a node two levels down was recovering.
  2_000_411,
  // A node further below told how an attempt ended that its holder ran itself.
  8_000_266,
  // A request waited for a userland of a node that was away and had never said what it has.
  8_000_272,
  // A leaf that was cut off answered for a request before its worker had said which programs it lacks.
  9_000_416,
  9_000_604, 9_000_672,
  // Nodes that could have built the rest had gone to other parents.
  10_000_585,
  // Leases that had ended took room when a connection that had stood still delivered them.
  12_000_221,
  // A request started over again and again with stored results of a userland that could not build the rest.
  12_000_273,
  // A step waited at a job whose other waiters could not use the stored result, though it could itself.
  21_004_978,
  // Stored results were refused while the nodes that had made them were on their way back.
  22_001_391, 22_003_382,
  // A job that does not wait failed though its request was about to start over with another userland.
  21_004_181,
  31_001_265,
  // After a restart the owner did not know which machine below a relay ran an attempt, and believed another one.
  21_003_596,
  22_002_864,
  // An attempt that was given up took no room on the machine that came back with it.
  22_002_785,
]

/** Jobs of others that may be granted between the acceptance of a user's only job and its grant. */
const PASSED_MAX = 4

function plan(name: string, derivations: Derivation[], user: string, atMs: number): Plan {
  const wire = { ...requestWire(name, derivations, { takesCopy: true, keepGoing: true }), user }
  return { wire, atMs, cancelAtMs: undefined, isImpossible: false }
}

function runSeeds(first: number, count: number, options: Omit<TreeOptions, 'seed'>): TreeReport[] {
  return Array.from({ length: count }, (_, at) =>
    new TreeSimulation({ seed: first + at, ...options }).run(),
  )
}

const total = (reports: readonly TreeReport[], of: (report: TreeReport) => number): number =>
  reports.reduce((sum, report) => sum + of(report), 0)

for (const shape of ['flat', 'tree', 'ring'] as const) {
  test(`tree: all invariants hold for 8 rough seeds of the shape ${shape}`, () => {
    const reports = runSeeds(1, 8, { shape, mood: 'rough', workerCount: 5 })
    // That nothing is found must not come from nothing happening.
    assert(total(reports, ({ crashes }) => crashes) > 26)
    assert(total(reports, ({ requests }) => requests.done) > 8)
    assert(total(reports, ({ requests }) => requests.failed) > 2)
    assert(total(reports, ({ heads }) => heads) > 1)
  })

  // Who is the head of a ring may change when one of it is restarted: then two may answer for the same.
  for (const mood of shape === 'ring' ? (['none'] as const) : (['none', 'gentle'] as const)) {
    test(`tree: nothing is built twice with 5 seeds of the shape ${shape}, mood ${mood}`, () => {
      const reports = runSeeds(1, 5, { shape, mood, workerCount: 4 })
      assert(total(reports, ({ builds }) => builds) > 20)
      assert.equal(
        total(reports, ({ rebuilds }) => rebuilds),
        0,
      )
    })
  }
}

test('tree: all invariants hold with every fact and message encoded', () => {
  runSeeds(2_000, 3, { workerCount: 3, isEncoded: true })
})

test('tree: all invariants hold in trees of one and of twelve workers', () => {
  for (const workerCount of [1, 12]) runSeeds(3_000, 3, { shape: 'tree', workerCount })
})

test('tree: nobody waits longer for a node than their request allows', () => {
  runSeeds(4_000, 12, { workerCount: 5, isHasty: true })
})

test('tree: all invariants hold when nodes are restored from backups', () => {
  const lines: string[] = []
  const onTrace = (line: string): void => void lines.push(line)
  const reports = runSeeds(5_000, 8, { mood: 'rough', workerCount: 4, hasRestores: true, onTrace })
  assert(lines.filter((line) => line.endsWith('is restored from a backup')).length > 8)
  assert(total(reports, ({ requests }) => requests.done) > 8)
})

test('tree: all invariants hold when another root takes over', () => {
  const lines: string[] = []
  const onTrace = (line: string): void => void lines.push(line)
  const reports = runSeeds(6_000, 8, { mood: 'rough', workerCount: 4, hasFailovers: true, onTrace })
  assert(lines.filter((line) => line.endsWith('fails over')).length > 8)
  assert(total(reports, ({ requests }) => requests.done) > 8)
})

test('tree: seeds that once broke an invariant do so no more', () => {
  for (const [seed, shape, mood, workerCount] of REGRESSIONS)
    new TreeSimulation({ seed, shape, mood, workerCount }).run()
  for (const seed of SWEPT) new TreeSimulation({ seed, workerCount: 6 }).run()
})

test('tree: the same seed gives the same run, another seed another', () => {
  const [first, again, other] = [7, 7, 8].map((seed) =>
    new TreeSimulation({ seed, shape: 'tree', mood: 'rough', workerCount: 5 }).run(),
  )
  assert.deepEqual(first, again)
  assert.notEqual(first?.traceHash, other?.traceHash)
})

/** How many jobs of a user with 300 are granted between the acceptance of another user's only job and its grant. */
function passedIn(seed: number): number {
  const flood = Array.from({ length: 300 }, (_, at) => derivation(`flood-${at}`))
  const plans = [
    plan('flood', flood, 'many/local', 20_000),
    plan('single', [derivation('single')], 'few/local', 40_000),
  ]
  const lines: string[] = []
  const report = new TreeSimulation({
    seed,
    workerCount: 6,
    shape: 'tree',
    mood: 'none',
    farm: { specs: makeFarm(6, 3), plans },
    onTrace: (line) => lines.push(line),
  }).run()
  assert.equal(report.requests.done, 2)
  const single = derivedId('j', `${requestId('single')}/single`)
  const accepted = lines.findIndex((line) => line.endsWith(`accepted ${requestId('single')}`))
  const granted = lines.findIndex((line) => line.includes(` of ${single} to `))
  assert(accepted !== -1 && granted > accepted)
  const left = lines.slice(granted).filter((line) => line.includes(' granted '))
  assert(left.length > 50, 'there was no flood any more')
  return lines.slice(accepted, granted).filter((line) => line.includes(' granted ')).length
}

test('tree: a user with one job is not passed by those of another who floods the queue', () => {
  // Jobs are granted while its result is looked up; from then on the next free place is its. Now and then a slow write
  // of the journal holds the look-up back.
  const passed = [1, 2, 3].map(passedIn).toSorted((a, b) => a - b)
  assert(passed[1] !== undefined && passed[1] <= PASSED_MAX, `granted before it: ${passed.join()}`)
})

test('tree: 300 nodes below 36 others get 600 jobs done', () => {
  const report = runFarm({ seed: 1, nodeCount: 300, height: 3, jobCount: 600 })
  assert.equal(report.requests.done, 10)
  assert.equal(report.rebuilds, 0)
})
