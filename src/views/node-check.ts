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
