/** Estimates how long a job would run on a given node. */
import { readsJobCountOnce } from '../../wire/jobs/derivation.ts'
import type { Estimates } from '../state/estimates.ts'
import { isAttemptLive, type Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Estimate } from '../state/run-summary.ts'
import type { QueueItem } from './classes.ts'

/**
 * Estimates a job's run time for a node speed and CPU count. Unless its serial part is known, this assumes linear scaling
 * within the job's CPU range, relative to the CPUs that it used when measured.
 */
export function estimateRunMs(
  { estimate, jobClass }: QueueItem,
  speed: number,
  cpus: number,
): number {
  const { cpusMin, cpusMax } = jobClass.requirement
  const within = (count: number): number => Math.max(cpusMin, Math.min(cpusMax, count))
  const { durationMs, cpuShare, scaling } = estimate
  if (scaling !== undefined) return (scaling.serialMs + scaling.parallelMs / within(cpus)) / speed
  return ((durationMs / speed) * within(cpuShare)) / within(cpus)
}

/** Whether the job gets the largest job count of its worker, and so can use CPUs that become free later. */
export const getsWholeWorker = ({ waiters }: Job): boolean =>
  waiters.values().some(({ derivation }) => readsJobCountOnce(derivation))

const workMsOf = ({ durationMs, cpuShare }: Estimate): number => durationMs * Math.max(1, cpuShare)

/**
 * Returns the CPUs that such a job can expect on the node over its whole run. A build with less work shares the node with
 * it for only a part of that time.
 */
export function lastingCpusOn(
  node: NodeEntry,
  { estimate }: QueueItem,
  estimates: Estimates,
): number {
  let sharers = 1 + node.relayed.size
  for (const attempt of node.attempts) {
    const [step] = attempt.job.waiters
    if (step === undefined || !isAttemptLive(attempt)) continue
    sharers += Math.min(1, workMsOf(estimates.of(step.derivation)) / workMsOf(estimate))
  }
  return node.capacity.cpus / sharers
}
