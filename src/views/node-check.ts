/** Describes the data that would be lost with a node, for `mesh nodes check` and for the node's log. */
import { formatSize, plural } from '../base/units.ts'
import type { NodeCheck } from '../wire/caches/hand-over.ts'

export function lossesOf({ blobs, bytes, images, pins, caches }: NodeCheck): string[] {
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
