/** Dividing a node's CPUs among its running builds. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { divideCpus } from '../../../src/worker/host/divide-cpus.ts'

const builds = (...allotted: number[]) =>
  allotted.map((cpus, at) => ({ attempt: `a-${at}`, allotted: cpus }))
const told = (slots: number | undefined, ...allotted: number[]): (number | 'paused')[] =>
  divideCpus(slots, builds(...allotted)).map(({ jobs, isPaused }) => (isPaused ? 'paused' : jobs))

test('divide-cpus: with enough CPUs, each build gets its allotment', () => {
  assert.deepEqual(told(undefined, 4, 2, 8), [4, 2, 8])
  assert.deepEqual(told(14, 4, 2, 8), [4, 2, 8])
})

test('divide-cpus: the largest allotments shrink first', () => {
  assert.deepEqual(told(8, 4, 2, 8), [3, 2, 3])
  assert.deepEqual(told(3, 4, 2, 8), [1, 1, 1])
})

test('divide-cpus: with fewer CPUs than builds, the newest builds are paused and resume in order', () => {
  assert.deepEqual(told(2, 4, 2, 8), [1, 1, 'paused'])
  assert.deepEqual(told(1, 4, 2, 8), [1, 'paused', 'paused'])
  assert.deepEqual(told(0, 4, 2, 8), ['paused', 'paused', 'paused'])
  assert.deepEqual(told(2, 4, 2, 8), [1, 1, 'paused'])
})

test('divide-cpus: a limit that covers all builds has no effect', () => {
  assert.deepEqual(told(2.9, 2), [2])
  assert.deepEqual(told(0), [])
})

test("divide-cpus: each build gets between one CPU and its granted count, and the total fits the node's limit", async () => {
  await fc.assert(
    fc.property(
      fc.nat(40),
      fc.array(fc.integer({ min: 0, max: 16 }), { maxLength: 20 }),
      (slots, cpus) => {
        const shares = divideCpus(slots, builds(...cpus))
        const running = shares.filter(({ isPaused }) => !isPaused)
        assert.ok(running.reduce((sum, { jobs }) => sum + jobs, 0) <= slots)
        for (const [at, { jobs, attempt }] of shares.entries()) {
          assert.equal(attempt, `a-${at}`)
          assert.ok(jobs >= 1 && jobs <= Math.max(1, cpus[at] ?? 0))
        }
        // No CPU is idle while a build could use it, and builds are paused newest first.
        const wanted = cpus.reduce((sum, one) => sum + Math.max(1, one), 0)
        assert.equal(
          running.reduce((sum, { jobs }) => sum + jobs, 0),
          Math.min(slots, wanted),
        )
        assert.deepEqual(
          shares.map(({ isPaused }) => isPaused),
          shares.map((_, at) => at >= running.length),
        )
      },
    ),
  )
})
