/**
 * Removes local pins that were unpinned on another node. A missing hold does not prove that, since a bucket can lose
 * objects: the other node leaves a tombstone, which names one pinning and so needs no common clock.
 */
import type { BucketView } from '../../store/bucket/bucket-view.ts'
import type { Pin, Pins } from '../../store/retention/pins.ts'
import { pinningOf } from '../../wire/caches/bucket-format.ts'

/** `older` are the pins that existed before the view's listing began; a newer pin may have followed the unpin. */
export function followUnpins(
  {
    view,
    pins,
  }: { readonly view: BucketView; readonly pins: Pick<Pins, 'find' | 'add' | 'remove'> },
  older: readonly Pin[],
): void {
  const holds = [...view.holds.values()].flatMap(({ hold }) => (hold?.reason === 'pin' ? hold : []))
  const byDigest = new Map(holds.map((hold) => [hold.digest, hold]))
  const unpinned = new Set(view.tombstones.values())
  for (const pin of older) {
    const { digest } = pin
    if (pins.find(digest) !== pin) continue
    const hold = byDigest.get(digest)
    const atWall = pin.holdAtWall ?? pin.atWall
    if (hold === undefined) {
      if (unpinned.has(pinningOf({ digest, atWall }))) pins.remove(digest)
    } else if (hold.atWall !== atWall) pins.add({ ...pin, holdAtWall: hold.atWall })
  }
}
