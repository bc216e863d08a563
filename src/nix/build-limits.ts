/** Converts the limits of Nix and Guix, where 0 means none, to those of a job. */
import { RUN_LOG_BYTES, RUN_TIME_MS_MAX, type RunLimits } from '../wire/jobs/derivation.ts'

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

const upTo = (max: number, limit: number): number => (limit === 0 ? max : Math.min(max, limit))
