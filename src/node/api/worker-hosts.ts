/** The digests of the workers' files and kernels, by which a result that was built without an image is judged. */
import type { Clock } from '../../base/clock.ts'
import { orLate } from '../../base/or-late.ts'
import { CacheStamp } from '../../wire/api/api.ts'

/** The root is asked again after this time. */
const FRESH_MS = 500
/** Cache hits wait this long for a silent root, once for each call to it. */
const WAIT_MS = 1_000

/** The last answer counts while the root is offline, or knows of no worker. */
export function followHosts(
  clock: Clock,
  askStamp: () => Promise<unknown>,
): () => Promise<readonly string[] | undefined> {
  let known: readonly string[] | undefined
  let dueMs = Number.NEGATIVE_INFINITY
  let answered: Promise<void> | undefined
  const refresh = async (): Promise<void> => {
    dueMs = Number.POSITIVE_INFINITY
    const answer = CacheStamp.safeParse(await askStamp().catch(() => undefined)).data
    // The stamp of an older root covers its workers. A node that stands in for the root knows only some of them.
    if (answer !== undefined && answer.invalidations !== null)
      known = answer.hosts === undefined ? [answer.stamp] : (answer.hosts ?? known)
    dueMs = clock.nowMs() + FRESH_MS
  }
  return async () => {
    if (clock.nowMs() >= dueMs)
      answered = orLate(clock, refresh(), { limitMs: WAIT_MS, late: undefined })
    await answered
    return known
  }
}
