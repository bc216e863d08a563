/**
 * Keeps a bucket within its quota, beside any number of writers and other collectors, without locks or clocks.
 *
 * A collector marks packs as doomed, then lists the holds, and deletes the marked packs that no hold names. A writer puts
 * its hold, then lists the marks, and starts over if one of its packs is marked or gone. At least one of the two sees
 * the other's write. A mark is never taken back, since its collector may only be paused.
 */
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { doomKey, packKey } from '../../wire/bucket-format.ts'
import type { BucketView } from './bucket-view.ts'
import { heldBytesOf, isHeld, packsToCollect } from './collect-plan.ts'
import type { ObjectStore } from './object-store.ts'

const REQUESTS_AT_ONCE = 8
/** Other nodes may fill the room that a round has freed. */
const ROUNDS_MAX = 4

export interface CollectorDeps {
  readonly objects: ObjectStore
  readonly view: BucketView
  readonly quotaBytes: number
}

/** Deletes the oldest packs until `neededBytes` fit. Throws MESH0512 if pins and images leave no room. */
export async function makeRoom(
  deps: CollectorDeps,
  options: { readonly neededBytes: number; readonly spared: ReadonlySet<string> },
  signal: AbortSignal,
): Promise<void> {
  const { objects, view, quotaBytes } = deps
  for (let round = 0; round < ROUNDS_MAX; round++) {
    const chosen = packsToCollect(view, { ...options, quotaBytes })
    if (chosen === undefined) throw fullError(deps, options.neededBytes)
    if (chosen.length === 0) return
    const unmarked = chosen.filter((pack) => !view.doomed.has(pack))
    await mapLimited(unmarked, REQUESTS_AT_ONCE, (pack) => objects.put(doomKey(pack), [], signal))
    await sweep(deps, unmarked, signal)
  }
}

/** Deletes the doomed packs that no hold names, whichever node has marked them. `marked` are newer than the view. */
export async function sweep(
  { objects, view }: CollectorDeps,
  marked: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  // Only marks count that existed before the holds are listed.
  const doomed = [...view.doomed, ...marked]
  await view.refresh(signal)
  const free = doomed.filter((pack) => isSweepable(view, pack))
  await mapLimited(free, REQUESTS_AT_ONCE, async (pack) => {
    await objects.delete(packKey(pack), signal)
    view.packs.delete(pack)
    await objects.delete(doomKey(pack), signal)
  })
  if (free.length > 0) await view.refresh(signal)
}

export const isSweepable = (view: BucketView, pack: string): boolean =>
  !view.packs.has(pack) || !isHeld(view, pack)

export function fullError(
  { objects, view, quotaBytes }: CollectorDeps,
  neededBytes: number,
): MeshError {
  return new MeshError(
    'MESH0512',
    `${objects.url} has no room for ${formatSize(neededBytes)}: its quota is ${formatSize(quotaBytes)}, and pins and images hold ${formatSize(heldBytesOf(view))}; raise --bucket-quota, or remove some`,
  )
}
