/** Downloads small blobs many at a time. Each source is asked for those that the earlier ones did not deliver. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { hasCode, MeshError } from '../../base/errors.ts'
import { BATCH_HEAD_BYTES, encodeBlobHeader } from '../../wire/blobs/blob-batch.ts'
import { LISTINGS_BYTES_MAX } from '../../wire/blobs/cas-messages.ts'
import { parseCid, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { SMALL_BLOB_BYTES_MAX, SourceError, type BlobSource } from '../blob-source.ts'
import type { BlobStore } from '../blob-store.ts'
import { parseBatch } from '../http-body.ts'
import type { ReceivedListings } from '../trees/received-listings.ts'
import type { RecentTrees } from '../trees/recent-trees.ts'
import { allFrom, type Download, type FetchedBytes } from './download.ts'
import { hedgedFetch, type WinningResponse } from './hedge.ts'
import { asSourceError, SOURCE_LACKS_BLOB, type SourceQueue } from './source-queue.ts'

const LISTING_BYTES_PER_TURN = 64 * 1024

interface BatchTarget {
  readonly store: BlobStore
  readonly recentTrees: RecentTrees
  /** Collects the subdirectory listings that peers add; set only when fetching directories. */
  readonly listings: ReceivedListings | undefined
  /** Whether the batch is one of many. */
  readonly isLarge: boolean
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
    const { source } = winning
    try {
      await storeResponse(download, winning, state)
      if (rest.size === 0) download.credit([source])
      else sourceQueue.note(source, SOURCE_LACKS_BLOB)
    } catch (error) {
      download.signal.throwIfAborted()
      noteFault(download, sourceQueue, source, error)
    } finally {
      winning.close()
    }
  }
  return state.done
}

/** Records what a source has done wrong. Rethrows the errors of the store. */
function noteFault(
  download: Download,
  sourceQueue: SourceQueue,
  source: BlobSource,
  error: unknown,
): void {
  const wrong = error instanceof MeshError && error.code === 'MESH0502' ? error : undefined
  const digest = parseCid(wrong?.where ?? '')?.digest
  if (wrong !== undefined && digest !== undefined) {
    download.blame([source], digest)
    return sourceQueue.note(source, `sent wrong bytes: ${wrong.message}`)
  }
  if (!(error instanceof SourceError) && !hasCode(error, 'MESH0210')) throw error
  const failure = asSourceError(error)
  sourceQueue.note(source, failure.message)
  download.noteFailure(source, failure)
}

async function storeResponse(
  download: Download,
  { source, items }: WinningResponse<Uint8Array>,
  { store, listings, isLarge, rest, done }: BatchState,
): Promise<void> {
  const asked = new Map(rest)
  const headBytes = asked.size * BATCH_HEAD_BYTES
  const sizeBytes = asked.values().reduce((sum, { size }) => sum + size, headBytes)
  // The heads are no payload, but only the store sees them. So the count runs behind until the blobs are accepted.
  const bytes = { received: -headBytes, accepted: 0, noted: 0 }
  const note = (total: number): void => {
    if (total > bytes.noted) download.noteBytes(source, total - bytes.noted)
    bytes.noted = Math.max(bytes.noted, total)
  }
  const pieces = watched(items, (byteCount) => {
    download.signal.throwIfAborted()
    if (listings === undefined) note((bytes.received += byteCount))
  })
  const accepts = ({ digest, size }: BlobRef): boolean => {
    const ref = asked.get(digest)
    if (!asked.delete(digest) || size > SMALL_BLOB_BYTES_MAX)
      throw new SourceError('wrong', `sent ${digest} of ${size} bytes in a batch`)
    note((bytes.accepted += size))
    // Treat a blob with an unexpected size as missing.
    return ref?.size === size
  }
  const onStored = (refs: readonly BlobRef[]): void => {
    for (const ref of refs) {
      rest.delete(ref.digest)
      done.set(ref.digest, allFrom(source.kind, ref))
    }
  }
  const lengths = isLarge ? {} : { sizeBytes, blobCount: asked.size }
  const options = { format: 'batch', ...lengths, onStored } as const
  if (listings === undefined) return void (await store.putMany(pieces, { ...options, accepts }))
  async function* expected(received: ReceivedListings): AsyncGenerator<Uint8Array> {
    let turnBytes = 0
    for await (const blob of parseBatch(pieces, asked, LISTINGS_BYTES_MAX)) {
      if ((turnBytes += blob.ref.size) >= LISTING_BYTES_PER_TURN) {
        turnBytes = 0
        await nextTurn()
      }
      download.noteBytes(source, blob.ref.size)
      if (asked.get(blob.ref.digest)?.size !== blob.ref.size && !received.isExpected(blob.ref))
        continue
      received.add(source.name, blob)
      yield encodeBlobHeader(blob.ref)
      yield blob.bytes
    }
  }
  await store.putMany(expected(listings), options)
}

/** Passes on a response. All its errors become a `SourceError`, so that none is taken for an error of the store. */
async function* watched(
  items: AsyncIterable<Uint8Array>,
  onPiece: (byteCount: number) => void,
): AsyncGenerator<Uint8Array> {
  try {
    for await (const piece of items) {
      onPiece(piece.byteLength)
      yield piece
    }
  } catch (error) {
    throw asSourceError(error)
  }
}
