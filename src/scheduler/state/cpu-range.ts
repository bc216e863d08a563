/** Computes a job's CPU range from its waiters' needs, or from a user's override. */
import type { Job, JobCpuOverride, Step } from './model.ts'

export interface CpuRange {
  readonly min: number
  readonly max: number
  /** The CPU count that a user set; granted up to the node's capacity. */
  readonly asked?: number
}

export function cpuOverrideOfSteps(steps: Iterable<Step>): JobCpuOverride | undefined {
  let newest: JobCpuOverride | undefined
  for (const { slots } of steps)
    if (slots !== undefined && (newest === undefined || slots.atWall >= newest.atWall))
      newest = slots
  return newest
}

/** Returns the largest minimum and maximum CPU counts among the steps, adjusted for any override. */
export function cpuRangeOfSteps(steps: readonly Step[] | ReadonlySet<Step>): CpuRange {
  let min = 1
  let max = 1
  for (const { derivation } of steps) {
    min = Math.max(min, derivation.needs.cpus.min)
    max = Math.max(max, derivation.needs.cpus.max)
  }
  const slots = cpuOverrideOfSteps(steps)
  // The job may start with its own minimum, and grows to the override once it runs.
  if (slots !== undefined)
    return { min: Math.min(min, slots.cpus), max: slots.cpus, asked: slots.cpus }
  return { min, max: Math.max(min, max) }
}

export function cpuRangeOf({ waiters, shownBy }: Job): CpuRange {
  return cpuRangeOfSteps(waiters.size > 0 ? waiters : shownBy)
}
