/** Describes the data that would be lost with a node, for `mesh nodes check` and for the node's log. */
import { formatSize, plural } from '../base/units.ts'
import type { NodeRemovalCheck } from '../wire/caches/hand-over.ts'

export function describeDataAtRisk({
  blobs,
  bytes,
  images,
  pins,
  caches,
}: NodeRemovalCheck): string[] {
  return [
    ...(blobs > 0 ? [`${plural(blobs, 'blob')} (${formatSize(bytes)})`] : []),
    ...images.map((name) => `the image ${name}`),
    ...pins.map((cid) => `the pin ${cid}`),
    ...caches.map(
      ({ name, entries }) =>
        `${entries} ${entries === 1 ? 'entry' : 'entries'} of the cache ${name}`,
    ),
  ]
}

/** The last log lines of a stopping node. Operators delete its data directory only after the first. */
export const HANDED_OVER_MESSAGE = 'hand-over finished'
export const NEEDED_HANDED_OVER_MESSAGE =
  'needed and new data was handed over; keep the data directory unless mesh nodes check has passed'
export const NOT_HANDED_OVER_MESSAGE = 'data was not handed over; keep the data directory'

export const standbyDataProblem = (name: string): string =>
  `${name} may have blobs or pins from its time as the leader, and only a leader hands data over; run mesh root move ${name}, then check and stop it while it leads`
