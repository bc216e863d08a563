/** The retry policy for all replication. Any backoff ends early when a node connects. */

/** Delays after each consecutive failure. */
export const COPY_RETRY_MS = [1_000, 4_000, 16_000, 60_000, 60_000] as const
const LATER_RETRY_MS = 600_000

/** Maximum attempts for a one-off replication, such as copying a log to another node. */
export const COPY_TRIES_MAX = 7

export const copyRetryMs = (failureCount: number): number =>
  COPY_RETRY_MS[failureCount - 1] ?? LATER_RETRY_MS
