/** Tests a build's job count, and when a worker's load keeps further jobs away. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobCountOf, workerLoadOf } from '../../../src/worker/throttle/job-count.ts'

const GIB = 2 ** 30
const MACHINE = { cpus: 16, memoryBytes: 32 * GIB }

test('job-count: the count is the least of the range, the machine and what memory has shown', () => {
  const countOf = (more: object): unknown =>
    Object.values(jobCountOf({ min: 1, max: 64, readsOnce: true, ...more }, MACHINE))
  assert.deepEqual(countOf({}), [16, false])
  assert.deepEqual(countOf({ max: 6 }), [6, false])
  assert.deepEqual(countOf({ limit: 8 }), [8, true])
  assert.deepEqual(countOf({ bytesPerJob: 5 * GIB }), [6, true])
  assert.deepEqual(countOf({ bytesPerJob: GIB }), [16, false])
  assert.deepEqual(countOf({ min: 2, bytesPerJob: 100 * GIB }), [2, true])
})

const loadOf = (
  ...builds: (readonly [otherCpus: number, neededGib: number, reservedGib?: number])[]
): unknown =>
  workerLoadOf(
    builds.map(([otherCpus, neededGib, reservedGib = 0]) => ({
      reservedBytes: reservedGib * GIB,
      load: {
        cpus: 0,
        cpuMs: 0,
        wantedCpus: 0,
        running: 0,
        paused: 0,
        memoryBytes: 0,
        otherCpus,
        neededBytes: neededGib * GIB,
      },
    })),
    MACHINE,
  )

test('job-count: a worker reports the memory beyond reservations, and what is used up', () => {
  assert.equal(loadOf([1, 3, 4], [1, 0.01]), undefined)
  assert.deepEqual(loadOf([1, 6, 4], [1, 1]), { unreservedBytes: 3 * GIB })
  assert.deepEqual(loadOf([1, 11], [1, 11]), { unreservedBytes: 22 * GIB, exhausted: 'memory' })
  assert.deepEqual(loadOf([1, 20], [1, 0]), { unreservedBytes: 20 * GIB })
  assert.equal(loadOf([1, 15, 16], [1, 15, 16]), undefined, 'the scheduler knows the reservations')
  assert.deepEqual(loadOf([16, 0], [16, 0]), { unreservedBytes: 0, exhausted: 'cpus' })
  assert.equal(loadOf([100, 0], [2, 0]), undefined, 'one build cannot close the worker')
})
