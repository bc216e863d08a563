/** Reads the answers to requests for many blobs. */
import { parseBatch } from '../../src/store/http-body.ts'
import type { BatchBlob } from '../../src/wire/blobs/blob-batch.ts'

export async function* blobsIn(
  batch: AsyncIterable<Uint8Array> | undefined,
): AsyncGenerator<BatchBlob> {
  for await (const { ref, bytes } of parseBatch(batch ?? [], new Map(), Infinity))
    yield { ref, bytes: new Uint8Array(bytes) }
}
