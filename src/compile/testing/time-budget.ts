/**
 * The harness's clock runs while a test waits for a worker or a local CPU. These rules make it rare that such a wait
 * ends in a timeout. Pure.
 */
import type { ListedTest } from './list.ts'

/** The first job of a project takes some seconds to arrive at a worker. */
const LIMIT_MS_MIN = 10_000
/** A test without a recorded time is assumed to take this long. */
const UNKNOWN_MS = 60_000

type Test = Pick<ListedTest, 'limitMs' | 'ms' | 'isUrgent' | 'localReason'>

/** Returns how long a test may wait before it starts here, even without a free CPU: half of its spare time. */
export function waitMsOf({ limitMs, ms = 0, isUrgent }: Test): number {
  if (isUrgent === true) return 0
  return limitMs === 0 ? Infinity : Math.max(0, limitMs - ms) / 2
}

/** Whether a test's timeout leaves time for a job. */
export const hasTimeForMesh = (test: Test): boolean =>
  waitMsOf(test) > 0 && (test.limitMs === 0 || test.limitMs >= LIMIT_MS_MIN)

/** Lowers a count of two tests for each worker's CPU and one for each local one, until the queues fit the timeouts. */
export function fittedJobsOf(tests: readonly Test[], jobs: number, localCpus: number): number {
  const { here = [], remote = [] } = Object.groupBy(tests, ({ localReason }) =>
    localReason === undefined ? 'remote' : 'here',
  )
  const timeOf = ({ ms, limitMs }: Test): number => ms ?? Math.min(UNKNOWN_MS, limitMs || Infinity)
  // A test that never waits does not mind a queue.
  const leastWaitOf = (some: readonly Test[]): number =>
    some.reduce((least, one) => Math.min(least, waitMsOf(one) || Infinity), Infinity)
  const workerWaitMs = leastWaitOf(remote)
  const mayQueue = remote.every((one) => timeOf(one) <= workerWaitMs)
  const forWorkers = mayQueue ? jobs : Math.ceil((jobs + localCpus) / 2)
  // At worst, the longest local tests all start together.
  let [count, leftMs] = [localCpus, localCpus * leastWaitOf(here)]
  for (const ms of here.map((one) => one.ms ?? 0).toSorted((a, b) => b - a)) {
    if ((leftMs -= ms) < 0) break
    count += 1
  }
  return Math.min(forWorkers, count >= here.length ? Infinity : count)
}
