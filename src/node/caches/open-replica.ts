/** Opens the parts of a node that has a replica of the caches' index, or has one left to remove. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { shortened } from '../../base/shortened.ts'
import { messageOf } from '../../base/errors.ts'
import { openEntryTable, type EntryTable } from '../../store/caches/entry-table.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { WRITERS_REPORTED_MAX, type Holding, type ReplicaState } from '../../wire/cache-catalog.ts'
import type { BlobRef } from '../../wire/digest.ts'
import type { Blobs } from '../blobs/blobs.ts'
import type { CachePeers, Peer } from './cache-peers.ts'
import type { CatalogFollower } from './catalog-follower.ts'
import { Replica } from './replica.ts'
import { Replication } from './replication.ts'
import { CacheSweeper } from './sweeper.ts'
import { ValueCopier } from './value-copier.ts'

/** Writers of one cache among which the largest are looked for. */
const WRITERS_READ_MAX = 10_000
const PROBLEM_CHARS_MAX = 1_000
const STORE_FULL =
  'its store is full; see mesh du there, and raise store.quota or lower the quotas of the caches'

export interface OpenReplica extends AsyncDisposable {
  readonly table: EntryTable
  readonly replica: Replica
  readonly replication: Replication
  /** Fetches those of the values that other nodes with caches have. Never rejects. */
  readonly fromPeers: (refs: readonly BlobRef[]) => Promise<void>
  onCatalog(): void
  onLink(peer: Peer): void
  state(): Promise<ReplicaState>
}

export async function openReplica(
  deps: {
    readonly clock: Clock
    readonly log: Logger
    readonly store: FsBlobStore
    readonly catalog: CatalogFollower
    readonly peers: CachePeers
    readonly blobs: Pick<Blobs, 'fromBucket'>
    /** Called when `state` may have changed. */
    readonly onChange: () => void
  },
  options: { readonly directory: string },
): Promise<OpenReplica> {
  const { log, store, catalog, peers, blobs } = deps
  const table = await openEntryTable(deps, options)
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
  const replica = new Replica({ ...deps, table, gather })
  const copier = new ValueCopier({ ...deps, table, grown: replica.grown })
  const replication = new Replication({ ...deps, table, replica, copier })
  const sweeper = new CacheSweeper({ ...deps, table, replica })
  const running = [copier.run(lifetime.signal), sweeper.run(lifetime.signal)]
  const watching = store.onSpace(deps.onChange)
  const followed = new WeakSet<Peer['link']>()
  const holdingOf = async (cache: string): Promise<Holding> => {
    const writers = await table.writersOf(cache, WRITERS_READ_MAX)
    const largest = writers.toSorted((a, b) => b.bytes - a.bytes).slice(0, WRITERS_REPORTED_MAX)
    return { cache, ...table.usageOf(cache), writers: largest }
  }
  return {
    table,
    replica,
    replication,
    fromPeers,
    onCatalog() {
      sweeper.wake()
      copier.retry()
    },
    onLink(peer) {
      if (followed.has(peer.link)) return
      followed.add(peer.link)
      void replication.follow(peer)
      copier.retry()
    },
    async state() {
      const failure = replica.problem ?? copier.problem
      const problem = failure ?? (store.space().state === 'full' ? STORE_FULL : undefined)
      return {
        holdings: await Promise.all([...(catalog.current?.byId.keys() ?? [])].map(holdingOf)),
        copiedFrom: failure === undefined ? replication.copiedFrom : [],
        unreached: peers.unreached.flatMap(({ hasIndex, record }) =>
          hasIndex ? [record.peerId] : [],
        ),
        ...(problem && { problem: shortened(problem, PROBLEM_CHARS_MAX).toWellFormed() }),
      }
    },
    async [Symbol.asyncDispose]() {
      lifetime.abort()
      watching[Symbol.dispose]()
      await Promise.all(running)
      await replica[Symbol.asyncDispose]()
      await table[Symbol.asyncDispose]()
    },
  }
}
