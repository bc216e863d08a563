/** Converts the limits of Nix and Guix, where 0 means none, to those of a job. */
import {
  dependenciesOf,
  RUN_LOG_BYTES,
  RUN_TIME_MS_MAX,
  type Derivation,
  type RunLimits,
} from '../../wire/jobs/derivation.ts'

export type BuildLimits = Partial<Pick<RunLimits, 'timeoutMs' | 'maxSilentMs' | 'maxLogBytes'>>

/** Omits the limits that are not given, and brings the others into the range that a job can have. */
export function buildLimitsOf({
  timeoutMs,
  maxSilentMs,
  maxLogBytes,
}: {
  readonly [Name in keyof BuildLimits]: number | undefined
}): BuildLimits {
  const { min, max } = RUN_LOG_BYTES
  return {
    ...(timeoutMs === undefined ? {} : { timeoutMs: upTo(RUN_TIME_MS_MAX, timeoutMs) }),
    ...(maxSilentMs === undefined ? {} : { maxSilentMs: upTo(RUN_TIME_MS_MAX, maxSilentMs) }),
    ...(maxLogBytes === undefined ? {} : { maxLogBytes: Math.max(min, upTo(max, maxLogBytes)) }),
  }
}

/**
 * Gives each job its own limits, and the longer time limits of all that need it, as Hydra does: a package may be a small
 * wrapper with the `meta` of a long build. `jobs` are in dependency order, and have the default limits.
 */
export function withPackageLimits(
  jobs: readonly Derivation[],
  limitsOf: (job: Derivation) => BuildLimits | undefined,
): Derivation[] {
  const inherited = { timeoutMs: new Map<string, number>(), maxSilentMs: new Map<string, number>() }
  const limited = jobs.toReversed().map((job) => {
    const run = { ...job.run, ...limitsOf(job) }
    for (const name of ['timeoutMs', 'maxSilentMs'] as const) {
      const longest = inherited[name]
      run[name] = Math.max(run[name], longest.get(job.name) ?? 0)
      if (run[name] > job.run[name])
        for (const input of dependenciesOf(job))
          longest.set(input, Math.max(run[name], longest.get(input) ?? 0))
    }
    return { ...job, run }
  })
  return limited.toReversed()
}

const upTo = (max: number, limit: number): number => (limit === 0 ? max : Math.min(max, limit))
