/** Tracks the workers' userlands, kernels and sandboxes, which decide whether a cached result is valid. */
import type { Clock } from '../../base/clock.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { CacheValidityStamp } from '../../wire/api/api.ts'

/** Time for which the root's response is cached. */
const FRESH_MS = 500
/** Maximum time that one query to an unresponsive root delays cache hits. */
const WAIT_MS = 1_000

/** Returns a getter for the digests. It keeps the last known value while the root is offline or has no workers. */
export function trackWorkerHostDigests(
  clock: Clock,
  askStamp: () => Promise<unknown>,
): () => Promise<readonly string[] | undefined> {
  let known: readonly string[] | undefined
  let dueMs = Number.NEGATIVE_INFINITY
  let answered: Promise<void> | undefined
  const refresh = async (): Promise<void> => {
    dueMs = Number.POSITIVE_INFINITY
    const answer = CacheValidityStamp.safeParse(await askStamp().catch(() => undefined)).data
    // Ignore a stand-in coordinator, which knows only some workers.
    if (answer !== undefined && answer.invalidations !== null) known = answer.hosts ?? known
    dueMs = clock.nowMs() + FRESH_MS
  }
  return async () => {
    if (clock.nowMs() >= dueMs)
      answered = withTimeoutFallback(clock, refresh(), { limitMs: WAIT_MS, late: undefined })
    await answered
    return known
  }
}
