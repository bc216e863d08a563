/** Uploads small blobs to a node, many per request, reading them as they are sent. */
import type { IngestedBlob } from '../../files/ingest.ts'
import { BATCH_BYTES_MAX, BATCH_CONTENT_TYPE, BatchUploadResponse } from '../../wire/api/api.ts'
import { BATCH_HEAD_BYTES, encodeBlobHeader } from '../../wire/blobs/blob-batch.ts'
import type { Client } from '../api/client.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

/** Minimum number of bytes to buffer for each socket write. */
const PIECE_BYTES = 256 * 1024

export async function uploadBatches(client: Client, blobs: readonly IngestedBlob[]): Promise<void> {
  for (const { batch, bytes } of batchesOf(blobs))
    await client.json(BatchUploadResponse, pathOf('POST /api/blobs'), {
      method: 'POST',
      body: () => bodyOf(batch),
      contentLength: bytes,
      contentType: BATCH_CONTENT_TYPE,
    })
}

interface Batch {
  readonly batch: IngestedBlob[]
  /** Total size, including the header of each blob. */
  bytes: number
}

function batchesOf(blobs: readonly IngestedBlob[]): Batch[] {
  const batches: Batch[] = []
  for (const blob of blobs) {
    const bytes = BATCH_HEAD_BYTES + blob.ref.size
    const last = batches.at(-1)
    if (last === undefined || last.bytes + bytes > BATCH_BYTES_MAX)
      batches.push({ batch: [blob], bytes })
    else {
      last.batch.push(blob)
      last.bytes += bytes
    }
  }
  return batches
}

async function* bodyOf(blobs: readonly IngestedBlob[]): AsyncGenerator<Uint8Array> {
  let pieces: Uint8Array[] = []
  let pieceBytes = 0
  for (const { ref, open } of blobs) {
    pieces.push(encodeBlobHeader(ref))
    for await (const bytes of open()) pieces.push(bytes)
    pieceBytes += BATCH_HEAD_BYTES + ref.size
    if (pieceBytes < PIECE_BYTES) continue
    yield Buffer.concat(pieces)
    pieces = []
    pieceBytes = 0
  }
  if (pieces.length > 0) yield Buffer.concat(pieces)
}
