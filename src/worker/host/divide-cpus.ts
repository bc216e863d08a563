/**
 * Divides the CPUs that a node currently offers among its running builds. Pure.
 *
 * The scheduler divides them better, but it is remote, and a returning workstation user needs CPUs at once. No build is
 * killed for that, and none is given 0 CPUs, which tools read as "no limit" or wait on for ever: it is paused.
 */

export interface CpuAllotment {
  readonly attempt: string
  /** Number of CPUs that the scheduler has allotted to the build. */
  readonly allotted: number
}

export interface BuildCpuShare {
  readonly attempt: string
  /** Number of CPUs, at least 1. For a paused build it applies on resumption. */
  readonly jobs: number
  readonly isPaused: boolean
}

/**
 * Divides `slots` CPUs (undefined: no limit) among `builds`, given in start order. No build exceeds its allotment, and
 * a shortfall is taken from the largest shares. With fewer slots than builds, the newest builds are paused.
 */
export function divideCpus(
  slots: number | undefined,
  builds: readonly CpuAllotment[],
): BuildCpuShare[] {
  const allotted = builds.map((build) => Math.max(1, build.allotted))
  const sum = allotted.reduce((total, cpus) => total + cpus, 0)
  if (slots === undefined || sum <= slots)
    return builds.map(({ attempt }, at) => ({
      attempt,
      jobs: allotted[at] ?? 1,
      isPaused: false,
    }))
  const running = Math.min(builds.length, Math.max(0, Math.floor(slots)))
  const jobs = builds.map(() => 1)
  for (let left = Math.floor(slots) - running; left > 0; left -= 1) {
    const lowest = lowestOf(jobs, allotted, running)
    if (lowest === undefined) break
    jobs[lowest] = (jobs[lowest] ?? 0) + 1
  }
  return builds.map(({ attempt }, at) => ({
    attempt,
    jobs: jobs[at] ?? 1,
    isPaused: at >= running,
  }))
}

/** Returns the index of the running build with the fewest CPUs that is below its allotment. The oldest wins ties. */
function lowestOf(
  jobs: readonly number[],
  allotted: readonly number[],
  running: number,
): number | undefined {
  let lowest: number | undefined
  for (let at = 0; at < running; at += 1) {
    const has = jobs[at] ?? 0
    if (has >= (allotted[at] ?? 0)) continue
    if (lowest === undefined || has < (jobs[lowest] ?? 0)) lowest = at
  }
  return lowest
}
