/** Propagates changes in the blob store to the chunk index, the blob index and the action cache. */
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import { sleep, type Clock } from '../../base/clock.ts'
import { type Announcer } from '../../gossip/announcer.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { ANNOUNCE_BYTES_MIN } from '../../wire/core/announcement.ts'
import type { Invalidation } from '../../wire/jobs/invalidation.ts'

/** A start looks for blobs to announce among this many of the most recently used ones. */
const SEARCHED_BLOBS_MAX = 250_000
const SEARCHED_PER_MS = 20

export interface StoreWatcherDeps {
  readonly clock: Clock
  readonly tasks: BackgroundTasks
  readonly store: FsBlobStore
  readonly chunks: Pick<ChunkIndex, 'add' | 'keep'>
  readonly announcer: Announcer
  /** Called when builds may have used damaged inputs. */
  readonly invalidateResults: (period: Invalidation) => Promise<void>
}

/** Watches the store until disposed. Existing blobs are announced in the background. */
export function watchStoreChanges(deps: StoreWatcherDeps): Disposable {
  const { tasks, store, chunks, announcer, invalidateResults } = deps
  const stack = new DisposableStack()
  stack.use(store.onChunked((list) => chunks.keep(list)))
  stack.use(
    store.onStored((refs) => {
      for (const { digest, size } of refs) {
        chunks.add({ digest, size })
        announcer.add(digest, size, 'nested')
      }
    }),
  )
  stack.use(
    store.onGone(async ({ digests, suspectPeriod }) => {
      announcer.forget(digests)
      if (suspectPeriod !== undefined) await invalidateResults(suspectPeriod)
    }),
  )
  for (const { digest, size } of store.pins.list()) announcer.add(digest, size, 'root')
  const announcing = tasks.start('announce-store', (signal) => announceOldBlobs(deps, signal))
  stack.defer(() => announcing.stop())
  return stack
}

async function announceOldBlobs(
  { clock, store, announcer }: StoreWatcherDeps,
  signal: AbortSignal,
): Promise<void> {
  for await (const batch of store.newestFirst(SEARCHED_BLOBS_MAX)) {
    signal.throwIfAborted()
    const large = batch.filter(
      ({ digest, size }) => size >= ANNOUNCE_BYTES_MIN && store.isListed(digest),
    )
    if (!announcer.addOld(large)) return
    await sleep(clock, batch.length / SEARCHED_PER_MS, signal)
  }
}
