/** The retry policy of all replication. A node that connects ends each of these waits. */

/** The waits after the first, second ... failure in a row. */
export const COPY_RETRY_MS = [1_000, 4_000, 16_000, 60_000, 60_000] as const
const LATER_RETRY_MS = 600_000

/** A copy that is requested only once, such as that of a log, is given up after this many failures. */
export const COPY_TRIES_MAX = 7

export const copyRetryMs = (failureCount: number): number =>
  COPY_RETRY_MS[failureCount - 1] ?? LATER_RETRY_MS
