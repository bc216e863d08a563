/** Helpers for streaming blobs from a store. */
import { MeshError } from '../base/errors.ts'
import type { ReadBlob } from '../files/materialize.ts'
import { cidOf, type BlobRef } from '../wire/core/digest.ts'
import type { BlobReader, BlobStore } from './blob-store.ts'

type Store = Pick<BlobStore, 'open'>

/** Opens a blob for reading. Throws MESH0501 if the blob is missing. */
async function openBlob(store: Store, { digest }: BlobRef): Promise<BlobReader> {
  const reader = await store.open(digest)
  if (reader !== undefined) return reader
  throw new MeshError('MESH0501', `${cidOf(digest)} is not in the store of this node`)
}

export function blobReadFunctionOf(store: Store): ReadBlob {
  return async function* read(ref) {
    yield* await openBlob(store, ref)
  }
}

/** Passes the reader's bytes to a callback, reusing buffers if the reader supports that. */
export async function pipeBlobReader(
  reader: BlobReader,
  take: (bytes: Uint8Array) => Promise<void>,
): Promise<void> {
  if (reader.pour === undefined) for await (const bytes of reader) await take(bytes)
  else await reader.pour(take)
}

/** Wraps a reader to count the bytes that it yields or pours. */
export function meteredReader(reader: BlobReader, onBytes: (count: number) => void): BlobReader {
  const pour = reader.pour?.bind(reader)
  return {
    sizeBytes: reader.sizeBytes,
    async *[Symbol.asyncIterator]() {
      for await (const bytes of reader) {
        onBytes(bytes.byteLength)
        yield bytes
      }
    },
    ...(pour && {
      pour: (take) =>
        pour((bytes) => {
          onBytes(bytes.byteLength)
          return take(bytes)
        }),
    }),
    [Symbol.asyncDispose]: () => reader[Symbol.asyncDispose](),
  }
}
