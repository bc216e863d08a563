/** Pure policy for bucket garbage collection: which packs to delete first, and which a writer may rely on. */
import { isPackForHold } from '../../wire/caches/bucket-format.ts'

/** Maximum number of packs. Every node lists all objects and keeps their names in memory. */
export const PACKS_MAX = 100_000
/** A collection frees space down to this share of the quota, so that not every write needs one. */
const COLLECTED_SHARE = 0.9
/** The newest packs, up to this fraction of the quota, are safe from collection. Blobs in older ones are rewritten on reuse. */
const YOUNG_SHARE = 0.75

export interface BucketInventory {
  /** Pack sizes by name, oldest first. */
  readonly packs: ReadonlyMap<string, number>
  readonly doomed: ReadonlySet<string>
  /** Packs referenced by a hold, which protects them from collection. */
  readonly held: ReadonlySet<string>
  /** Whether some hold is unreadable, and so might reference any pack written for a pin or image. */
  readonly hasUnreadHold: boolean
}

export const isPackProtected = ({ held, hasUnreadHold }: BucketInventory, pack: string): boolean =>
  held.has(pack) || (hasUnreadHold && isPackForHold(pack))

export const usedBytesOf = ({ packs }: BucketInventory): number =>
  packs.values().reduce((sum, sizeBytes) => sum + sizeBytes, 0)

export const protectedBytesOf = (contents: BucketInventory): number =>
  contents.packs
    .entries()
    .reduce((sum, [pack, size]) => sum + (isPackProtected(contents, pack) ? size : 0), 0)

/** Returns the packs to delete, other than `spared`, so that `neededBytes` fit; undefined if that is impossible. */
export function packsToCollect(
  contents: BucketInventory,
  options: {
    readonly quotaBytes: number
    readonly neededBytes: number
    readonly spared: ReadonlySet<string>
  },
): string[] | undefined {
  const { quotaBytes, neededBytes, spared } = options
  let bytes = usedBytesOf(contents) + neededBytes
  let count = contents.packs.size
  const fits = (share: number): boolean => bytes <= quotaBytes * share && count < PACKS_MAX * share
  if (fits(1)) return []
  const chosen: string[] = []
  for (const [pack, sizeBytes] of contents.packs) {
    if (fits(COLLECTED_SHARE)) break
    if (isPackProtected(contents, pack) || spared.has(pack)) continue
    chosen.push(pack)
    bytes -= sizeBytes
    count -= 1
  }
  return fits(1) ? chosen : undefined
}

/** Returns the packs that will not be collected soon. */
export function packsSafeFromCollection(
  contents: BucketInventory,
  quotaBytes: number,
): Set<string> {
  const lasting = new Set<string>()
  let leftBytes = (quotaBytes - protectedBytesOf(contents)) * YOUNG_SHARE
  for (const [pack, sizeBytes] of [...contents.packs].toReversed()) {
    const isKept = isPackProtected(contents, pack)
    if (!isKept) leftBytes -= sizeBytes
    const isYoung = leftBytes >= 0 && lasting.size < PACKS_MAX * YOUNG_SHARE
    if ((isKept || isYoung) && !contents.doomed.has(pack)) lasting.add(pack)
  }
  return lasting
}

/**
 * Returns true if garbage collection cannot explain the vanished packs. A collector deletes only the oldest packs of a
 * full bucket, though its marks may come and go between two listings.
 */
export function werePacksLost(
  contents: BucketInventory,
  vanished: ReadonlySet<string>,
  quotaBytes: number,
): boolean {
  if (vanished.size === 0) return false
  const { packs, doomed } = contents
  if (usedBytesOf(contents) < quotaBytes / 2 && packs.size < PACKS_MAX / 2) return true
  const oldest = packs.keys().find((pack) => !isPackForHold(pack) && !doomed.has(pack))
  return oldest !== undefined && vanished.values().some((pack) => pack > oldest)
}
