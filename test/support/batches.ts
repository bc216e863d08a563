/** Reads the answers to requests for many blobs. */
import { hasCode, MeshError } from '../../src/base/errors.ts'
import { parseBatch } from '../../src/store/http-body.ts'
import type { BatchBlob } from '../../src/wire/blobs/blob-batch.ts'
import { openMemoryBlobStore } from './memory-blob-store.ts'

export async function* blobsIn(
  batch: AsyncIterable<Uint8Array> | undefined,
): AsyncGenerator<BatchBlob> {
  for await (const { ref, bytes } of parseBatch(batch ?? [], new Map(), Infinity))
    yield { ref, bytes: new Uint8Array(bytes) }
}

/** Stores a batch in a store that verifies each blob again. Only a fault of the stream may end it early. */
export async function storeHostileBatch(batch: AsyncIterable<Uint8Array> | undefined) {
  await openMemoryBlobStore()
    .putMany(batch ?? [], { format: 'batch' })
    .catch((error: unknown) => {
      const isWrongBlob = error instanceof MeshError && error.where !== undefined
      if (!hasCode(error, 'MESH0210') && !isWrongBlob) throw error
    })
}
