/** Sets up a node's blob services: chunk index, partial downloads, transfers and replication. */
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import type { FileWorkers } from '../../files/threads/file-workers.ts'
import { BulkThread } from '../../store/bulk/bulk-thread.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { openChunkIndex, type ChunkIndex } from '../../store/chunks/chunk-index.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { openPartialBlobs } from '../../store/partial/partial-blob-directory.ts'
import type { Config } from '../config/config.ts'
import type { DataPlane } from './data-plane.ts'
import type { HolderIndex } from './blob-index-client.ts'
import type { Host } from '../links/libp2p-host.ts'
import { openPullThroughCache } from './mirrors.ts'
import { BlobTransfers, type BlobTransfersDeps } from './blobs.ts'
import { uploadCopier } from './copy-routes.ts'
import { Replicator } from './replicator.ts'
import { OfferedBlobs } from './offered-blobs.ts'

export interface BlobServicesDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly store: FsBlobStore
  readonly workers: FileWorkers
  readonly host: Host
  readonly peers: DataPlane
  readonly self: () => PeerRecord
  readonly index: HolderIndex
  readonly onRoute: (peerId: string, isBlocked: boolean) => void
  readonly isKeeper: (peerId: string) => boolean
  readonly bucket: BlobTransfersDeps['bucket']
}

export interface BlobServices {
  readonly chunks: ChunkIndex
  readonly blobs: BlobTransfers
  readonly offers: OfferedBlobs
  readonly replicator: Replicator
  /** The pull-through cache, if the node has the `mirror` role. */
  readonly mirror: ReturnType<typeof openPullThroughCache> | undefined
}

/** Opens the blob services and registers them on `stack` for disposal. */
export async function openBlobServices(
  deps: BlobServicesDeps,
  config: Config,
  stack: AsyncDisposableStack,
): Promise<BlobServices> {
  const { clock, random, log, store, workers, host, peers, index } = deps
  const at = (name: string): string => join(config.data, name)
  const chunks = stack.use(
    await openChunkIndex({ store, workers, log }, { directory: at('store/chunks') }),
  )
  const thread = stack.use(new BulkThread(clock, peers.tls))
  const partials = stack.use(
    await openPartialBlobs(
      { store, chunks, workers, thread, clock, log, adopt: (path, ref) => store.adopt(path, ref) },
      { directory: at('store/part') },
    ),
  )
  stack.use(store.afterEviction((unusedMs) => partials.trim(unusedMs)))
  stack.use(store.onShortage(() => partials.trim(0)))
  const offers = new OfferedBlobs(clock, store)
  const blobs = stack.use(
    new BlobTransfers(
      {
        clock,
        random,
        log,
        store: offers.over(store),
        retainers: store.retainers,
        completeTrees: store.completeTrees,
        space: store,
        host,
        index,
        peers,
        bucket: deps.bucket && { ...deps.bucket, served: offers.over(deps.bucket.served) },
        onRoute: deps.onRoute,
        chunking: {
          thread,
          self: deps.self,
          partials,
          chunks: {
            listOf: (digest) => chunks.listOf(digest),
            encodedListOf: offers.awaiting(chunks.encodedListOf.bind(chunks)),
          },
          reserve: (ref) => store.reservePartialBlob(ref),
        },
      },
      { selfId: host.peerId, isStore: config.roles.includes('store'), mirrors: config.mirrors },
    ),
  )
  const rankOf = ({ peerId }: PeerRecord): number => (deps.isKeeper(peerId) ? 0 : 1)
  const toStore = uploadCopier({ store, blobs }, async (signal) =>
    (await blobs.index.stores(signal)).toSorted((a, b) => rankOf(a) - rankOf(b)),
  )
  const replicator = stack.use(
    new Replicator(
      { clock, log: log.child({ component: 'replicator' }), tasks: deps.tasks, toStore },
      config.name,
    ),
  )
  if (!config.roles.includes('mirror'))
    return { chunks, blobs, offers, replicator, mirror: undefined }
  const mirror = stack.use(
    openPullThroughCache(
      {
        clock,
        log: log.child({ component: 'mirror' }),
        store,
        reserve: (sizeBytes) => store.reserve(sizeBytes),
        skipChunking: (digest) => chunks.skip(digest),
        blobs,
        locate: (refs, signal) => blobs.index.locate({ refs, entries: [], failed: [] }, signal),
      },
      { directory: at('mirror') },
    ),
  )
  return { chunks, blobs, offers, replicator, mirror }
}
