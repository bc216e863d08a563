/** Propagates changes in the blob store to the chunk index, the blob index and the action cache. */
import type { CompleteTreeCache } from '../../store/fetch/complete-trees.ts'
import type { Logger } from 'pino'
import { type Announcer } from '../../gossip/announcer.ts'
import type { StoredBlob } from '../../store/blob-store.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { ANNOUNCE_BYTES_MIN, ANNOUNCED_BLOBS_MAX } from '../../wire/core/announcement.ts'
import type { Invalidation } from '../../wire/jobs/invalidation.ts'

export interface StoreWatcherDeps {
  readonly log: Logger
  readonly store: FsBlobStore
  readonly chunks: Pick<ChunkIndex, 'add'>
  readonly announcer: Announcer
  readonly completeTrees: Pick<CompleteTreeCache, 'forget'>
  /** Called when builds may have used damaged inputs. */
  readonly takeBack: (doubt: Invalidation) => Promise<void>
}

/** Watches the store until disposed. Existing blobs are announced in the background. */
export function watchStoreChanges(deps: StoreWatcherDeps): Disposable {
  const { log, store, chunks, announcer, takeBack } = deps
  const stack = new DisposableStack()
  const lifetime = new AbortController()
  stack.defer(() => lifetime.abort())
  stack.use(
    store.onStored(({ digest, size }) => {
      chunks.add({ digest, size })
      announcer.add(digest, size, 'part')
    }),
  )
  stack.use(
    store.onGone(async ({ digests, doubt }) => {
      deps.completeTrees.forget()
      announcer.forget(digests)
      if (doubt !== undefined) await takeBack(doubt)
    }),
  )
  announceAll(deps, lifetime.signal).catch((error: unknown) => {
    if (!lifetime.signal.aborted) log.warn({ err: error }, 'the store was not announced')
  })
  return stack
}

/** Announces the pins, and the most recently used blobs that are large enough to index. */
async function announceAll(
  { store, announcer }: Pick<StoreWatcherDeps, 'store' | 'announcer'>,
  signal: AbortSignal,
): Promise<void> {
  await store.recovered
  let newest: StoredBlob[] = []
  for await (const blob of store.list()) {
    signal.throwIfAborted()
    if (blob.size < ANNOUNCE_BYTES_MIN) continue
    newest.push(blob)
    if (newest.length >= 2 * ANNOUNCED_BLOBS_MAX) newest = latest(newest)
  }
  for (const { digest, size } of latest(newest)) announcer.add(digest, size, 'part')
  for (const { digest, size } of store.pins.list()) announcer.add(digest, size, 'root')
}

/** Returns the `ANNOUNCED_BLOBS_MAX` most recently used blobs, oldest first. */
function latest(blobs: readonly StoredBlob[]): StoredBlob[] {
  return blobs.toSorted((a, b) => a.usedAtWallMs - b.usedAtWallMs).slice(-ANNOUNCED_BLOBS_MAX)
}
