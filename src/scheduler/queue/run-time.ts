/** Estimates how long a job would run on a given node. */
import type { QueueItem } from './classes.ts'

/**
 * Estimates a job's run time for a node speed and free CPU count. Assumes linear scaling within the job's CPU range,
 * relative to the CPUs that it used when measured.
 */
export function estimateRunMs(
  { estimate, jobClass }: QueueItem,
  speed: number,
  freeCpus: number,
): number {
  const { cpusMin, cpusMax } = jobClass.requirement
  const within = (cpus: number): number => Math.max(cpusMin, Math.min(cpusMax, cpus))
  return ((estimate.durationMs / speed) * within(estimate.cpuShare)) / within(freeCpus)
}
