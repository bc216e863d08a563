/** Which tests share a file without an order, and what the timeouts allow. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { because } from '../../../src/compile/local/local-reason.ts'
import { TestsByCommand, type TestRunLine } from '../../../src/compile/testing/list.ts'
import { findRaces, ranksOf } from '../../../src/compile/testing/order.ts'
import { fittedJobsOf, waitMsOf } from '../../../src/compile/testing/time-budget.ts'

type Run = Parameters<typeof findRaces>[0]

/** Each version has its own identity, and the contents that its first letter names. */
const version = (identity: string) => ({ path: '/p/f', identity, digest: identity.charAt(0) })
const reads = (id: number, seen = 'old'): TestRunLine => ({ id, ms: 1, read: [version(seen)] })
const writes = (id: number, left = 'new', sameAs?: string): TestRunLine => ({
  id,
  ms: 1,
  read: [],
  written: [{ ...version(left), sameAs }],
})
const updates = (id: number): TestRunLine => ({ ...reads(id), written: [version('more')] })

function racesOf(tests: Run['tests'], lines: TestRunLine[], now = 'new'): string[] {
  const run = { tests, lines, judged: new Set(tests.keys()), versionNow: () => version(now) }
  return findRaces(run).map(
    (one) => `${one.reader} ${one.writer} ${one.isSwapped ? 'swapped' : 'kept'}`,
  )
}

test('order: one job starts tests by priority, each after its dependencies', () => {
  assert.deepEqual(ranksOf([{ dependsOn: [2, 1] }, {}, {}, { priority: 5 }]), [3, 2, 1, 0])
  const chain = Array.from({ length: 50_000 }, (_, id) => ({
    dependsOn: id < 49_999 ? [id + 1] : [],
  }))
  assert.equal(ranksOf(chain)[0], 49_999)
})

test('order: a swap depends on who should have come first', () => {
  const two = [{}, {}]
  assert.deepEqual(racesOf(two, [writes(0), reads(1, 'new')]), ['1 0 kept'])
  assert.deepEqual(racesOf(two, [reads(0), writes(1)]), ['0 1 kept'])
  assert.deepEqual(racesOf(two, [reads(1), writes(0)]), ['1 0 swapped'])
  assert.deepEqual(racesOf(two, [writes(1), reads(0, 'new')]), ['0 1 swapped'])
  assert.deepEqual(racesOf(two, [updates(1), writes(0)]), ['1 0 swapped'])
  assert.deepEqual(racesOf(two, [writes(1), writes(0)]), [])
})

test('order: there is no swap if the reader has seen the right contents', () => {
  const [two, three] = [
    [{}, {}],
    [{}, {}, {}],
  ]
  assert.deepEqual(racesOf(two, [reads(1), writes(0, 'old 2', 'old')]), ['1 0 kept'])
  assert.deepEqual(racesOf(two, [writes(1, 'old 2', 'old'), reads(0, 'old 2')]), ['0 1 kept'])
  // A local test has written the file again.
  assert.deepEqual(racesOf(two, [writes(1), reads(0, 'new 2')], 'new 2'), ['0 1 kept'])
  assert.deepEqual(racesOf(two, [reads(1)], 'old 2'), [])
  const lines = [writes(1), writes(2, 'new 2', 'new'), reads(0, 'new 2')]
  assert.deepEqual(racesOf(three, lines), ['0 1 swapped', '0 2 kept'])
})

test('order: a dependency, a lock or a stage is no race', () => {
  const lines = [reads(2), writes(0), { id: 1, ms: 1, read: [] }]
  assert.deepEqual(racesOf([{}, { dependsOn: [0] }, { follows: [1] }], lines), [])
  assert.deepEqual(racesOf([{ locks: ['a'] }, {}, { locks: ['b', 'a'] }], lines), [])
  assert.deepEqual(racesOf([{ stage: 0 }, { stage: 1 }, { stage: 2 }], lines), [])
  assert.deepEqual(racesOf([{ locks: ['a'] }, {}, { locks: ['b'] }], lines), ['2 0 swapped'])
})

test('order: a file that changes after its reader points to the earlier local tests that had not ended', () => {
  const [tests, lines] = [
    [{}, {}, {}, {}],
    [{ id: 0, ms: 1 }, reads(2)],
  ]
  assert.deepEqual(racesOf(tests, lines), ['2 1 swapped'])
  assert.deepEqual(racesOf(tests, lines, 'old'), [])
})

test('time budget: a test waits for half of its spare time', () => {
  const tests = [
    { limitMs: 0 },
    { limitMs: 30_000, ms: 10_000 },
    { limitMs: 30_000, ms: 40_000 },
    { limitMs: 30_000, isUrgent: true },
  ]
  assert.deepEqual(tests.map(waitMsOf), [Infinity, 10_000, 0, 0])
})

test('time budget: the job count leaves no queue that a timeout cannot afford', () => {
  // The mesh has 32 CPUs, and this machine 4.
  const jobsOf = (...tests: Parameters<typeof fittedJobsOf>[0]) => fittedJobsOf(tests, 68, 4)
  assert.equal(jobsOf({ limitMs: 0 }, { limitMs: 1_500_000 }), 68)
  assert.equal(jobsOf({ limitMs: 30_000, ms: 1_000 }), 68)
  assert.equal(jobsOf({ limitMs: 30_000 }), 36)
  assert.equal(jobsOf({ limitMs: 30_000, ms: 1_000 }, { limitMs: 0, ms: 20_000 }), 36)
  const local = { limitMs: 30_000, ms: 10_000, localReason: because('network') }
  assert.equal(jobsOf({ limitMs: 0 }, local, local), 68)
  assert.equal(jobsOf({ limitMs: 0 }, ...Array.from({ length: 50 }, () => local)), 8)
})

test('tests by command: an emulator and added arguments do not hide a test', () => {
  const tests = new TestsByCommand([
    { name: 'ample', words: ['/a', 'x'], limitMs: 0 },
    { name: 'brief', words: ['/a', 'x'], limitMs: 1 },
    { name: 'plain', words: ['/a'], limitMs: 1 },
  ])
  const commands = [['qemu', '-L', '/s', '/a', 'x', '-v'], ['/a', 'y'], ['/b']]
  assert.deepEqual(
    commands.map((words) => tests.find(words)),
    [1, 2, undefined],
  )
})
