/** Chooses the builds whose events and test logs are protected from eviction. */
import type { Request } from '../../../scheduler/state/model.ts'
import type { StoredEvents } from '../../../wire/jobs/build-details.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'

const RETAINED_EVENT_BYTES_MAX = 2 * 1024 * 1024 * 1024

/** Yields as many events as fit the limit, with an equal share for each owner's newest. `requests` is ordered oldest first. */
export function* retainedEvents(requests: Iterable<Request>): Generator<StoredEvents> {
  const bytesByOwner = new Map<string, number>()
  const builds = [...requests].toReversed().flatMap(({ wire, inParts }) => {
    const events = inParts?.build?.events
    if (events === undefined) return []
    const owner = memberOfUser(wire.user)
    const shareBytes = (bytesByOwner.get(owner) ?? 0) + events.totalBytes
    bytesByOwner.set(owner, shareBytes)
    return { events, shareBytes }
  })
  let leftBytes = RETAINED_EVENT_BYTES_MAX
  for (const { events } of builds.toSorted((a, b) => a.shareBytes - b.shareBytes)) {
    if (events.totalBytes > leftBytes) continue
    leftBytes -= events.totalBytes
    yield events
  }
}
