/** Pins exactly the images that a coordinator asks this node to keep. The pins survive restarts of both. */
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import type { Pins } from '../../../store/retention/pins.ts'
import type { NodeRpcCall, CallStatus } from '../../../wire/work/work-messages.ts'

/**
 * Pins `images` and unpins the coordinator's other images; users' pins are unaffected. A tree need not be present yet:
 * its blobs are protected as they arrive.
 */
export function syncImagePins(
  deps: {
    readonly clock: Clock
    readonly pins: Pick<Pins, 'list' | 'find' | 'add' | 'remove'>
  },
  { owner, images }: Extract<NodeRpcCall, { method: 'images' }>,
): CallStatus {
  const { clock, pins } = deps
  const suffix = ` for ${owner}`
  const wanted = new Set(images.map(({ digest }) => digest))
  const listed = new Set(
    images.flatMap(({ digest, isPrivate }) => (isPrivate === true ? [] : [digest])),
  )
  for (const { digest, label } of pins.list())
    if (label.endsWith(suffix) && !wanted.has(digest)) pins.remove(digest)
  try {
    for (const { name, digest, size } of images) {
      const pin = pins.find(digest)
      const isPrivate = !listed.has(digest)
      const isOutdated =
        pin?.label.endsWith(suffix) === true && (pin.isPrivate ?? false) !== isPrivate
      if (pin?.kind !== 'dir' || isOutdated)
        pins.add({
          digest,
          size,
          kind: 'dir',
          label: `image ${name}${suffix}`,
          atWall: new Date(clock.wallMs()).toISOString(),
          ...(isPrivate ? { isPrivate } : {}),
        })
    }
  } catch (error) {
    // The node may have reached its pin limit; the coordinator then tries another node.
    if (!(error instanceof MeshError)) throw error
    return { ok: false, bytes: 0, message: error.message.slice(0, 4096).toWellFormed() }
  }
  return { ok: true, bytes: 0, message: '' }
}
