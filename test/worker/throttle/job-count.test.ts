/** Tests a build's job count, and when a worker's load keeps further jobs away. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  buildLoadOf,
  jobCountOf,
  parallelMeasurementsOf,
  workerLoadOf,
} from '../../../src/worker/throttle/job-count.ts'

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

const raisedBy = (lenderCpus: number, more: object = {}, machine = MACHINE) =>
  jobCountOf({ min: 1, max: 64, readsOnce: true, raise: { lenderCpus }, ...more }, machine)

test('job-count: a count rises by the CPUs of lenders, within its limits', () => {
  assert.deepEqual(raisedBy(112), { most: 128, isLowered: false, usual: 16 })
  assert.equal(raisedBy(4).most, 20)
  assert.equal(raisedBy(1_000).most, 128, 'eight times the worker')
  assert.equal(
    raisedBy(112, {}, { cpus: 16, memoryBytes: 4 * GIB }).most,
    48,
    'paused compilers need memory',
  )
  assert.equal(raisedBy(0, { raise: { lenderCpus: 112, max: 64 } }).most, 64)
  assert.deepEqual(raisedBy(0, { max: 6, raise: { lenderCpus: 112, max: 6 } }), {
    most: 6,
    isLowered: false,
  })
  assert.deepEqual(raisedBy(112, { bytesPerJob: GIB }), { most: 32, isLowered: true, usual: 16 })
  assert.deepEqual(raisedBy(112, { limit: 8 }), { most: 8, isLowered: true })
})

test('job-count: a raised build wants only its own worker, and reports an overload by other processes', () => {
  const load = {
    cpus: 16,
    cpuMs: 0,
    wantedCpus: 128,
    otherCpus: 0,
    memoryBytes: 0,
    neededBytes: 0,
    running: 16,
    paused: 112,
  }
  const { jobs, usualJobs, wantedCpus } = buildLoadOf(load, {
    jobCount: raisedBy(112),
    fixedJobs: 128,
    hasJobserver: true,
  })
  assert.deepEqual([jobs, usualJobs, wantedCpus], [128, 16, 16])
  const isOverloaded = (lenderCpus: number, otherCpusMax: number): boolean => {
    const work = {
      cpuMs: 0,
      width: 1,
      cpuWaitMs: 0,
      memoryWaitMs: 0,
      compileCpuMs: 0,
      otherCpusMax,
    }
    const jobCount = raisedBy(lenderCpus)
    return (
      parallelMeasurementsOf(work, { jobCount, fixedJobs: jobCount.most }).parallel
        ?.isOverloaded === true
    )
  }
  assert.deepEqual(
    [
      isOverloaded(112, 20),
      isOverloaded(112, 25),
      isOverloaded(4, 17),
      isOverloaded(4, 20),
      isOverloaded(0, 100),
    ],
    [false, true, false, true, false],
  )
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
