/**
 * Garbage-collects a bucket to its quota, concurrently with writers and other collectors, without locks or clocks.
 *
 * A collector marks packs as doomed, lists the holds (records that pin packs), and deletes marked packs that are not
 * held. A writer puts its hold, lists the marks, and starts over if one of its packs is marked or gone. At least one of
 * the two sees the other's write. A mark is never revoked, since its collector may only be paused.
 */
import type { Logger } from 'pino'
import { MeshError } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { deletionMarkKey, packKey } from '../../wire/caches/bucket-format.ts'
import type { BucketQuota } from './bucket-quota.ts'
import type { BucketView } from './bucket-view.ts'
import { protectedBytesOf, isPackProtected, packsToCollect, usedBytesOf } from './collect-plan.ts'
import type { BucketClient } from './bucket-client.ts'

const REQUESTS_AT_ONCE = 8
/** Maximum number of collection rounds. Other nodes may fill the space that a round frees. */
const ROUNDS_MAX = 4

export interface CollectorDeps {
  readonly objects: BucketClient
  readonly view: BucketView
  readonly quota: BucketQuota
  readonly log: Logger
}

/**
 * Deletes the oldest packs until `neededBytes` fit. Throws MESH0512 if pins and images take too much space, or the
 * quota is unconfirmed.
 */
export async function freeBucketSpace(
  deps: CollectorDeps,
  options: { readonly neededBytes: number; readonly spared: ReadonlySet<string> },
  signal: AbortSignal,
): Promise<void> {
  const { log, objects, view, quota } = deps
  for (let round = 0; round < ROUNDS_MAX; round++) {
    const [quotaBytes, usedBytes] = [quota.bytes, usedBytesOf(view)]
    const locked = view.doomed.values().filter((pack) => view.undeletable.has(packKey(pack)))
    const spared = new Set([...options.spared, ...locked])
    const chosen = packsToCollect(view, { ...options, spared, quotaBytes })
    if (chosen?.length === 0) return
    const objection = quota.findObjection(usedBytes)
    if (objection !== undefined)
      throw new MeshError(
        'MESH0512',
        `${objects.url} has ${formatSize(usedBytes)} with a quota of ${formatSize(quotaBytes)}: ${objection}`,
      )
    if (chosen === undefined) throw bucketFullError(deps, options.neededBytes)
    log.info(
      { packs: chosen.length, usedBytes, quotaBytes },
      'deletion of the oldest packs started',
    )
    const unmarked = chosen.filter((pack) => !view.doomed.has(pack))
    await mapLimited(unmarked, REQUESTS_AT_ONCE, (pack) =>
      objects.put(deletionMarkKey(pack), [], signal),
    )
    await deleteMarkedPacks(deps, unmarked, signal)
  }
}

/** Deletes the packs marked for deletion that no hold protects. `marked` lists marks made since the last listing. */
export async function deleteMarkedPacks(
  { view }: CollectorDeps,
  marked: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  // Use only deletion marks that existed before the holds are listed.
  const doomed = [...view.doomed, ...marked]
  await view.refresh(signal)
  const free = doomed.filter((pack) => isPackDeletable(view, pack))
  await mapLimited(free, REQUESTS_AT_ONCE, async (pack) => {
    if (!(await view.delete(packKey(pack), signal))) return
    view.packs.delete(pack)
    await view.delete(deletionMarkKey(pack), signal)
  })
  if (free.length > 0) await view.refresh(signal)
}

export const isPackDeletable = (view: BucketView, pack: string): boolean =>
  view.packs.has(pack)
    ? !isPackProtected(view, pack) && !view.undeletable.isDeferred(packKey(pack))
    : !view.undeletable.isDeferred(deletionMarkKey(pack))

export function bucketFullError(
  { objects, view, quota }: CollectorDeps,
  neededBytes: number,
): MeshError {
  return new MeshError(
    'MESH0512',
    `${objects.url} has no room for ${formatSize(neededBytes)}: its quota is ${formatSize(quota.bytes)}, and pins and images hold ${formatSize(protectedBytesOf(view))}; raise --bucket-quota, or remove some`,
  )
}
