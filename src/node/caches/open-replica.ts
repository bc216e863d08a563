/** Starts replication, blob copying and sweeping on a node that has a cache index replica, or a stale one to remove. */
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { messageOf } from '../../base/errors.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import type { Replica } from '../../store/caches/replica.ts'
import type { StoreSpaceReport } from '../../store/retention/space-manager.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import {
  WRITERS_REPORTED_MAX,
  type CatalogCache,
  type ReplicaCacheUsage,
  type ReplicaState,
} from '../../wire/caches/cache-catalog.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { CachePeers, CachePeer } from './cache-peers.ts'
import type { CacheCatalogPoller } from './cache-catalog-poller.ts'
import type { CacheIndex } from './cache-index.ts'
import { withTransferTimeout } from './transfer-timeout.ts'
import { Replication } from './replication.ts'
import { CacheSweeper } from './sweeper.ts'
import { openKeeper } from './open-keeper.ts'
import type { KeeperBlobFetcherDeps } from './keeper-blob-fetcher.ts'

/** Maximum number of a cache's writers that are scanned to find the largest. */
const WRITERS_READ_MAX = 10_000
const PROBLEM_CHARS_MAX = 1_000
const STORE_FULL =
  'its store is full; see mesh du there, and raise store.quota or lower the quotas of the caches'

export interface CacheReplica extends AsyncDisposable {
  readonly table: EntryTable
  readonly replica: Replica
  readonly replication: Replication
  /** Fetches the values that other cache nodes have. Never rejects. */
  readonly fromPeers: (refs: readonly BlobRef[]) => Promise<void>
  /**
   * Returns the entries whose values are in the store or could be fetched, and marks them as used. `isRead` skips
   * verifying the values, since the caller is about to read and thereby verify them.
   */
  find(
    cache: CatalogCache,
    keys: readonly Digest[],
    how: { readonly isRead: boolean },
  ): Promise<(CacheEntry | undefined)[]>
  onCatalog(): void
  onLink(peer: CachePeer): void
  state(): Promise<ReplicaState>
}

export function openCacheReplica(
  deps: KeeperBlobFetcherDeps & {
    readonly clock: Clock
    readonly log: Logger
    readonly tasks: BackgroundTasks
    readonly store: FsBlobStore
    readonly catalog: CacheCatalogPoller
    readonly cacheIndex: CacheIndex
    readonly peers: CachePeers
    readonly blobs: Pick<BlobTransfers, 'fromBucket'>
    /** Called when `state` may have changed. */
    readonly onChange: () => void
  },
): CacheReplica {
  const { clock, log, store, catalog, peers, blobs } = deps
  const { table, replica, cacheSet, actions } = deps.cacheIndex
  const lifetime = new AbortController()
  const fromPeers = async (refs: readonly BlobRef[]): Promise<void> => {
    if (refs.length === 0) return
    await peers
      .gather(refs)
      .catch((error: unknown) => log.debug({ reason: messageOf(error) }, 'values were not fetched'))
  }
  const gather = async (refs: readonly BlobRef[]): Promise<void> => {
    await fromPeers(refs)
    await blobs.fromBucket(await store.missing(refs), lifetime.signal)
  }
  const onCaughtUp = async (): Promise<void> => {
    if (!cacheSet.isRoot) return
    await actions.publishWithdrawals()
    const others = peers.connected.filter(({ node }) => node.hasIndex)
    if (table.isRefilling && others.every(({ node }) => replication.hasRead(node.record.peerId)))
      await table.endRefill()
  }
  const onRead = (): void =>
    deps.tasks.run('result-confirmation', () => actions.confirmReplacements())
  replica.onChange = deps.onChange
  const copier = openKeeper({ ...deps, table, grown: replica.grown })
  const replication: Replication = new Replication({
    ...deps,
    table,
    cacheSet,
    replica,
    copier,
    onCaughtUp,
    onRead,
  })
  const sweeper = new CacheSweeper({ ...deps, table, cacheSet, replica })
  const watching = store.onSpace(deps.onChange)
  const followed = new WeakSet<CachePeer['link']>()
  const holdingOf = async (cache: string): Promise<ReplicaCacheUsage> => {
    const writers = await table.writersOf(cache, WRITERS_READ_MAX)
    const largest = writers.toSorted((a, b) => b.bytes - a.bytes).slice(0, WRITERS_REPORTED_MAX)
    return { cache, ...table.usageOf(cache), writers: largest }
  }
  return {
    table,
    replica,
    replication,
    fromPeers,
    async find(cache, keys, { isRead }) {
      const entries = keys.map((key) => replica.use(cache, key))
      const values = entries.flatMap((entry) => entry?.blob ?? [])
      const missing = isRead
        ? values.filter(({ digest }) => !store.isListed(digest))
        : await store.missing(values)
      if (missing.length === 0) return entries
      await withTransferTimeout(clock, missing, gather(missing)).catch((error: unknown) =>
        log.debug({ reason: messageOf(error) }, 'values of a cache were not fetched'),
      )
      const lacking = new Set((await store.missing(missing)).map(({ digest }) => digest))
      return entries.map((entry) => (entry && lacking.has(entry.blob.digest) ? undefined : entry))
    },
    onCatalog() {
      sweeper.wake()
      copier.onCatalog()
    },
    onLink(peer) {
      if (followed.has(peer.link)) return
      followed.add(peer.link)
      void replication.follow(peer)
      deps.replicator.nodesChanged()
    },
    async state() {
      const failure = replica.problem ?? copier.problem
      const holdings = await Promise.all([...(catalog.current?.byId.keys() ?? [])].map(holdingOf))
      const isKeeper = catalog.self?.isKeeper === true
      const keptBytes = isKeeper ? holdings.reduce((sum, { bytes }) => sum + bytes, 0) : 0
      const space = store.space()
      const problem = failure ?? (space.state === 'full' ? STORE_FULL : undefined)
      return {
        holdings,
        ...(keptBytes > roomOf(space) && { isTooSmall: true }),
        copiedFrom: isKeeper && failure === undefined ? replication.copiedFrom : [],
        copies: deps.replicator.state(['cache', 'output']),
        unreached: peers.unreached.flatMap(({ hasIndex, record }) =>
          hasIndex ? [record.peerId] : [],
        ),
        ...(problem && { problem: truncateText(problem, PROBLEM_CHARS_MAX).toWellFormed() }),
      }
    },
    async [Symbol.asyncDispose]() {
      lifetime.abort()
      watching[Symbol.dispose]()
      await Promise.all([sweeper[Symbol.asyncDispose](), copier[Symbol.asyncDispose]()])
    },
  }
}

const roomOf = ({
  quotaBytes = Infinity,
  usedBytes,
  freeBytes,
  floorBytes,
}: StoreSpaceReport): number =>
  Math.max(0, Math.min(quotaBytes, usedBytes + freeBytes - floorBytes))
