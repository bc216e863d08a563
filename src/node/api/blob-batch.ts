/**
 * Stores a client's batch of small blobs while it arrives: the batch is never in memory as a whole, and the upload
 * overlaps with the disk writes.
 */
import type { Readable } from 'node:stream'
import { hasCode, MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { BATCH_BYTES_MAX } from '../../wire/api/api.ts'
import { BatchParser, type BatchBlob } from '../../wire/blobs/blob-batch.ts'

/** Maximum body size, with slack for older clients, which count blob headers differently. */
const BODY_BYTES_MAX = BATCH_BYTES_MAX + 1024 * 1024
/** Number of blobs stored concurrently, so that they share an index write of about 5 ms. */
const PUTS_AT_ONCE = 32

/**
 * Verifies and stores a batch of blobs, and returns their count. Throws MESH0210, MESH0211, MESH0502 and store errors,
 * and then drains the body so that the client sees the response.
 */
export async function storeBatch(store: Pick<BlobStore, 'put'>, body: Readable): Promise<number> {
  let stored = 0
  try {
    for await (const blobs of blobsOf(body.iterator({ destroyOnReturn: false }))) {
      await mapLimited(blobs, PUTS_AT_ONCE, ({ ref, bytes }) => store.put(bytes, ref))
      stored += blobs.length
    }
    return stored
  } catch (error) {
    body.resume()
    if (!hasCode(error, 'ECONNRESET', 'ERR_STREAM_PREMATURE_CLOSE')) throw error
    throw new MeshError('MESH0210', `the blob batch was cut off after ${plural(stored, 'blob')}`)
  }
}

/** Yields the blobs completed by each chunk of the body. Their bytes are only valid until the next iteration. */
async function* blobsOf(body: AsyncIterable<unknown>): AsyncGenerator<readonly BatchBlob[]> {
  const batch = new BatchParser()
  let bodyBytes = 0
  for await (const piece of body) {
    if (!Buffer.isBuffer(piece)) continue
    bodyBytes += piece.byteLength
    if (bodyBytes > BODY_BYTES_MAX)
      throw new MeshError('MESH0211', `the blob batch has more than ${BODY_BYTES_MAX} bytes`)
    const blobs = [...batch.add(piece)]
    if (blobs.length > 0) yield blobs
  }
  const { heldBytes, begun } = batch
  if (heldBytes === 0) return
  const inside = begun === undefined ? 'a head' : `a blob of ${begun.size} bytes`
  throw new MeshError(
    'MESH0210',
    `the blob batch ends inside ${inside}, at byte ${bodyBytes - heldBytes}`,
  )
}
