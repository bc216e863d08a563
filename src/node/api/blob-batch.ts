/**
 * Stores a client's batch of small blobs while it arrives: the batch is never in memory as a whole, and the upload
 * overlaps with the disk writes.
 */
import type { Readable } from 'node:stream'
import { hasCode, MeshError } from '../../base/errors.ts'
import { plural } from '../../base/units.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { BATCH_BYTES_MAX } from '../../wire/api/api.ts'
import type { BlobRef } from '../../wire/core/digest.ts'

/** Maximum body size, with room for the headers of the blobs. */
const BODY_BYTES_MAX = BATCH_BYTES_MAX + 1024 * 1024

const tooLargeError = (): MeshError =>
  new MeshError('MESH0211', `the blob batch has more than ${BODY_BYTES_MAX} bytes`)

/**
 * Verifies and stores a batch of blobs, and returns their count. `sizeBytes` is the announced length of the body. Throws
 * MESH0210, MESH0211, MESH0502 and store errors, and then drains the body so that the client sees the response.
 */
export async function storeBatch(
  store: Pick<BlobStore, 'putMany'>,
  body: Readable,
  sizeBytes = BODY_BYTES_MAX,
): Promise<number> {
  let count = 0
  const accepts = ({ size }: BlobRef): boolean => {
    // The store must not evict for a blob that cannot arrive.
    if (size > BODY_BYTES_MAX) throw tooLargeError()
    count += 1
    return true
  }
  try {
    const source = limited(body.iterator({ destroyOnReturn: false }))
    await store.putMany(source, { format: 'batch', sizeBytes, accepts })
    return count
  } catch (error) {
    body.resume()
    if (!hasCode(error, 'ECONNRESET', 'ERR_STREAM_PREMATURE_CLOSE')) throw error
    throw new MeshError('MESH0210', `the blob batch was cut off after ${plural(count, 'blob')}`)
  }
}

async function* limited(body: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let bodyBytes = 0
  for await (const piece of body) {
    if ((bodyBytes += piece.byteLength) > BODY_BYTES_MAX) throw tooLargeError()
    yield piece
  }
}
