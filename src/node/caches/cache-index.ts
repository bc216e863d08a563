/** Opens a node's index of caches, with the action cache and the index of Nix store paths that live in it. */
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { ObjectIndex, LEGACY_OBJECT_INDEX } from '../../gateway/nix/object-index.ts'
import { diskSpace } from '../../io/fs/disk-space.ts'
import { LocalCacheSet, type LocalCacheCatalog } from '../../store/caches/local-cache-set.ts'
import { openEntryTable, type EntryTable } from '../../store/caches/entry-table.ts'
import { startMigration } from '../../store/caches/migration.ts'
import { Replica } from '../../store/caches/replica.ts'
import { SignedEntries } from '../../store/caches/signed-entries.ts'
import { ActionCache, type Revocations } from '../../store/results/action-cache.ts'
import { LEGACY_ACTION_CACHE_FORMAT } from '../../store/results/old-format.ts'
import type { Signer } from '../../wire/core/signature.ts'
import type { Document } from '../state/documents.ts'
import { KeeperLookups } from './keeper-lookups.ts'
import { DurableActionCacheState } from './durable-action-cache-state.ts'

export interface CacheIndex extends AsyncDisposable {
  readonly table: EntryTable
  readonly replica: Replica
  readonly cacheSet: LocalCacheSet
  readonly keepers: KeeperLookups
  readonly actions: ActionCache
  readonly objects: ObjectIndex
}

interface CacheIndexDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly signer: Signer
  readonly trustState?: Revocations
  readonly catalog?: { readonly current: LocalCacheCatalog | undefined }
  /** Durable record of invalidated results. Set only on the root. */
  readonly withdrawals?: Document | undefined
}

interface CacheIndexOptions {
  readonly data: string
  readonly wasRestored?: boolean
  /** The quota of the blob store. */
  readonly quotaBytes?: number | undefined
}

/** Throws MESH0105 if another process has the index open. */
export async function openCacheIndex(
  { clock, log, signer, trustState, catalog, withdrawals }: CacheIndexDeps,
  { data, wasRestored = false, quotaBytes = Infinity }: CacheIndexOptions,
): Promise<CacheIndex> {
  await using stack = new AsyncDisposableStack()
  const table = stack.use(
    await openEntryTable({ clock, log }, { directory: join(data, 'caches/index') }),
  )
  const cacheSet = new LocalCacheSet(() => catalog?.current, {
    selfId: signer.peerId,
    isRoot: withdrawals !== undefined,
    capacityBytes: Math.min(quotaBytes, (await diskSpace(data)).totalBytes),
  })
  const state = new DurableActionCacheState(withdrawals)
  // Another leader may have changed the built-in caches, so invalidate the local entries until a keeper resends them.
  if (state.isOutdated(table.id, wasRestored)) {
    state.withdrawUnlisted()
    await table.invalidate(Object.values(cacheSet.own).map(({ id }) => id))
  }
  const replica = stack.use(new Replica({ clock, table, cacheSet }))
  const keepers = new KeeperLookups({ clock, log, table, replica, cacheSet })
  const beforeWrite = (): Promise<void> => state.claim(table.id)
  const deps = { clock, log, signer, table, replica, cacheSet, keepers, beforeWrite }
  const actions = new ActionCache({ ...deps, trustState, state })
  const paths = new SignedEntries(deps, 'paths')
  for (const [entries, name, format] of [
    [actions.entries, 'actions', LEGACY_ACTION_CACHE_FORMAT],
    [paths, 'objects', LEGACY_OBJECT_INDEX],
  ] as const)
    stack.use(await startMigration({ log, entries }, { directory: join(data, name), format }))
  const objects = stack.use(new ObjectIndex(log, paths))
  const opened = stack.move()
  return {
    table,
    replica,
    cacheSet,
    keepers,
    actions,
    objects,
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  }
}
