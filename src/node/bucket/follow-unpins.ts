/**
 * Removes local pins that were unpinned on another node. A missing hold is no proof, since a bucket can lose objects.
 * The other node therefore leaves a tombstone, which identifies one pin operation and needs no shared clock.
 */
import type { BucketView } from '../../store/bucket/bucket-view.ts'
import type { StoredPin, Pins } from '../../store/retention/pins.ts'
import { pinIdOf } from '../../wire/caches/bucket-format.ts'

/** Removes the local pins that the bucket marks as unpinned. Pass only pins that predate the bucket listing. */
export function applyRemoteUnpins(
  {
    view,
    pins,
  }: { readonly view: BucketView; readonly pins: Pick<Pins, 'find' | 'add' | 'remove'> },
  older: readonly StoredPin[],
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
      if (unpinned.has(pinIdOf({ digest, atWall }))) pins.remove(digest)
    } else if (hold.atWall !== atWall) pins.add({ ...pin, holdAtWall: hold.atWall })
  }
}
