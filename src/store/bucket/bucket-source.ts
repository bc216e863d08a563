/** Adapts a bucket to `BlobSource`, for nodes that have its credentials. */
import { hasCode, messageOf } from '../../base/errors.ts'
import { encodeBatch } from '../../wire/blobs/blob-batch.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { SMALL_BLOB_BYTES_MAX, SourceError, type BlobSource } from '../blob-source.ts'
import type { BlobRange } from '../blob-store.ts'
import type { BucketReader } from './bucket-reader.ts'

export function bucketSource(reader: BucketReader, name: string): BlobSource {
  return {
    name,
    kind: 'mirror',
    sizeOf: async (digest) => reader.sizeOf(digest),
    lacksAll: (refs) => refs.every(({ digest }) => reader.sizeOf(digest) === undefined),
    async fetch(ref, { signal, ...range }) {
      if (reader.failure !== undefined) throw new SourceError('failed', reader.failure.message)
      const bytes = await readFromBucket(reader, ref, range, signal)
      return bytes && asSource(bytes)
    },
    fetchMany: (refs, { signal }) => asSource(encodeBatch(readMany(reader, refs, signal))),
  }
}

/** Streams a range of a blob; returns undefined if the bucket lacks the blob. Throws MESH0501. */
export async function readFromBucket(
  reader: BucketReader,
  ref: BlobRef,
  range: BlobRange,
  signal: AbortSignal,
): Promise<AsyncIterable<Uint8Array> | undefined> {
  if (reader.sizeOf(ref.digest) !== ref.size) return undefined
  if (ref.size > SMALL_BLOB_BYTES_MAX) {
    const extents = reader.extentsOf(ref, range)
    return extents && reader.stream(ref, extents, signal)
  }
  const { offsetBytes = 0, lengthBytes = ref.size } = range
  const bytes = await reader.readSmall(ref.digest, signal)
  return bytes && only(bytes.subarray(offsetBytes, offsetBytes + lengthBytes))
}

async function* only(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  yield bytes
}

/** Yields the blobs in pack order, so that each block is read once. */
async function* readMany(
  reader: BucketReader,
  refs: readonly BlobRef[],
  signal: AbortSignal,
): AsyncGenerator<{ readonly ref: BlobRef; readonly bytes: Uint8Array }> {
  for (const { ref } of locateInPackOrder(reader, refs)) {
    const bytes = await reader.readSmall(ref.digest, signal)
    if (bytes !== undefined) yield { ref, bytes }
  }
}

/** Returns the locations of small blobs, sorted by pack and offset. Skips blobs that the bucket lacks. */
export function locateInPackOrder(
  reader: BucketReader,
  refs: readonly BlobRef[],
): { readonly ref: BlobRef; readonly key: string; readonly offsetBytes: number }[] {
  return refs
    .flatMap((ref) =>
      (reader.extentsOf(ref) ?? []).map(({ key, offsetBytes }) => ({ ref, key, offsetBytes })),
    )
    .toSorted((a, b) => (a.key === b.key ? a.offsetBytes - b.offsetBytes : a.key < b.key ? -1 : 1))
}

async function* asSource<T>(items: AsyncIterable<T>): AsyncGenerator<T> {
  try {
    yield* items
  } catch (error) {
    if (!hasCode(error, 'MESH0501')) throw error
    throw new SourceError('failed', messageOf(error), { cause: error })
  }
}
