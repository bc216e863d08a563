/** Chooses the builds whose events and test logs are protected from eviction. */
import type { Request } from '../../../scheduler/state/model.ts'
import type { StoredEvents } from '../../../wire/jobs/build-details.ts'

const RETAINED_EVENT_BYTES_MAX = 2 * 1024 * 1024 * 1024

/** Yields the events of the newest requests, as many as fit the limit. `requests` is ordered oldest first. */
export function* retainedEvents(requests: Iterable<Request>): Generator<StoredEvents> {
  let leftBytes = RETAINED_EVENT_BYTES_MAX
  for (const { inParts } of [...requests].toReversed()) {
    const events = inParts?.build?.events
    if (events === undefined || events.totalBytes > leftBytes) continue
    leftBytes -= events.totalBytes
    yield events
  }
}
