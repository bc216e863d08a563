/** Downloads small blobs many at a time. Each source is asked for those that the earlier ones did not deliver. */
import { hasCode, messageOf } from '../../base/errors.ts'
import type { BatchBlob } from '../../wire/blobs/blob-batch.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { SourceError } from '../blob-source.ts'
import type { BlobStore } from '../blob-store.ts'
import type { ReceivedListings } from '../trees/received-listings.ts'
import type { RecentTrees } from '../trees/recent-trees.ts'
import { ConcurrentBlobWriter } from './batch-puts.ts'
import { allFrom, type Download, type FetchedBytes } from './download.ts'
import { hedgedFetch, type WinningResponse } from './hedge.ts'
import { asSourceError, SOURCE_LACKS_BLOB, type SourceQueue } from './source-queue.ts'

interface BatchTarget {
  readonly store: BlobStore
  readonly recentTrees: RecentTrees
  /** Collects the subdirectory listings that peers add; set only when fetching directories. */
  readonly listings: ReceivedListings | undefined
}

interface BatchState extends BatchTarget {
  readonly rest: Map<Digest, BlobRef>
  readonly done: Map<Digest, FetchedBytes>
}

/** Returns the blobs that were stored. `sourceQueue` records why any others are missing. */
export async function downloadBatch(
  download: Download,
  sourceQueue: SourceQueue,
  refs: readonly BlobRef[],
  target: BatchTarget,
): Promise<ReadonlyMap<Digest, FetchedBytes>> {
  const rest = new Map(refs.map((ref) => [ref.digest, ref]))
  const state: BatchState = { ...target, rest, done: new Map() }
  while (rest.size > 0) {
    const winning = await hedgedFetch(
      download,
      sourceQueue,
      async (source, signal) => {
        const asked = [...rest.values()]
        if (source.lacksAll?.(asked) === true) return undefined
        const bases = target.listings && target.recentTrees.basesFor(source.name)
        return source.fetchMany?.(asked, { signal, bases })
      },
      { signal: download.signal },
    )
    if (winning === undefined) break
    await storeResponse(download, sourceQueue, winning, state).finally(() => winning.close())
  }
  return state.done
}

async function storeResponse(
  download: Download,
  sourceQueue: SourceQueue,
  { source, items }: WinningResponse<BatchBlob>,
  { store, listings, rest, done }: BatchState,
): Promise<void> {
  const iterator = items[Symbol.asyncIterator]()
  const puts = new ConcurrentBlobWriter(store, (ref) => {
    rest.delete(ref.digest)
    done.set(ref.digest, allFrom(source.kind, ref))
  })
  let end: SourceError | 'all' | 'some' = 'all'
  const expectsMore = (): boolean => listings !== undefined || rest.size > puts.count
  try {
    while (expectsMore() && puts.failure === undefined) {
      const next = await iterator.next().catch((error: unknown) => asSourceError(error))
      download.signal.throwIfAborted()
      if (next instanceof SourceError || next.done === true) {
        end = next instanceof SourceError ? next : 'some'
        break
      }
      const { ref, bytes } = next.value
      download.noteBytes(source, bytes.byteLength)
      const isAsked = rest.get(ref.digest)?.size === ref.size
      if (!isAsked && listings?.isExpected(ref) !== true) continue
      listings?.add(source.name, next.value)
      if (isAsked || !(await store.has(ref.digest))) await puts.add(ref, bytes)
    }
  } finally {
    await puts.settle()
    await iterator.return?.()
  }
  if (end === 'some' && rest.size === 0) end = 'all'
  const { failure } = puts
  if (failure !== undefined) {
    if (!hasCode(failure.error, 'MESH0502')) throw failure.error
    download.blame([source], failure.digest)
    sourceQueue.note(source, `sent wrong bytes: ${messageOf(failure.error)}`)
  } else if (end === 'all') download.credit([source])
  else if (end === 'some') sourceQueue.note(source, SOURCE_LACKS_BLOB)
  else {
    sourceQueue.note(source, end.message)
    download.noteFailure(source, end)
  }
}
