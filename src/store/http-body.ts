/** Helpers for HTTP response bodies: decoding, length checks and batch parsing. */
import { createBrotliDecompress, createGunzip, createInflate } from 'node:zlib'
import type { Readable, Transform } from 'node:stream'
import { throughCodec } from '../formats/through-codec.ts'
import { unzstd } from '../formats/unzstd.ts'
import { BATCH_HEAD_BYTES, BatchParser, type BatchBlob } from '../wire/blobs/blob-batch.ts'
import type { BlobRef, Digest } from '../wire/core/digest.ts'
import { SMALL_BLOB_BYTES_MAX, SourceError } from './blob-source.ts'

/** Decodes a body's Content-Encoding. Throws SourceError for an unknown encoding. */
export function decodeContentEncoding(
  body: Readable,
  encoding: string | undefined,
): AsyncIterable<Uint8Array> {
  if (encoding === undefined) return body
  if (encoding === 'zstd') return unzstd(body)
  const decoders: Record<string, () => Transform> = {
    gzip: createGunzip,
    'x-gzip': createGunzip,
    deflate: createInflate,
    br: createBrotliDecompress,
  }
  const create = Object.hasOwn(decoders, encoding) ? decoders[encoding] : undefined
  if (create === undefined) {
    body.destroy()
    throw new SourceError(
      'failed',
      `sent the unknown encoding ${JSON.stringify(encoding.slice(0, 40))}`,
    )
  }
  return throughCodec(body, create())
}

/** Skips `skipBytes` and yields the rest. Throws SourceError unless that is exactly `lengthBytes`. */
export async function* withExactLength(
  source: AsyncIterable<Uint8Array>,
  { skipBytes, lengthBytes }: { readonly skipBytes: number; readonly lengthBytes: number },
): AsyncGenerator<Uint8Array> {
  let skip = skipBytes
  let given = 0
  for await (const piece of source) {
    const bytes = piece.subarray(Math.min(skip, piece.byteLength))
    skip -= piece.byteLength - bytes.byteLength
    given += bytes.byteLength
    if (given > lengthBytes) throw new SourceError('failed', `sent more than ${lengthBytes} bytes`)
    if (bytes.byteLength > 0) yield bytes
  }
  if (given !== lengthBytes)
    throw new SourceError('failed', `ended after ${given} of ${lengthBytes} bytes`)
}

/** Yields the blobs of a batch response. Throws if unrequested blobs exceed `extraBytesMax`. */
export async function* parseBatch(
  source: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  wanted: ReadonlyMap<Digest, BlobRef>,
  extraBytesMax = 0,
): AsyncGenerator<BatchBlob> {
  const rest = new Set(wanted.keys())
  let extraBytes = 0
  const batch = new BatchParser(({ digest, size }) => {
    const isAsked = rest.delete(digest)
    if (!isAsked) extraBytes += BATCH_HEAD_BYTES + size
    if (isAsked ? size > SMALL_BLOB_BYTES_MAX : extraBytes > extraBytesMax)
      throw new SourceError('wrong', `sent ${digest} of ${size} bytes in a batch`)
  })
  for await (const piece of source)
    for (const blob of batch.add(piece))
      // Treat a blob with an unexpected size as missing.
      if (blob.ref.size === (wanted.get(blob.ref.digest) ?? blob.ref).size) yield blob
  if (batch.heldBytes > 0) throw new SourceError('failed', 'a batch ended in the middle of a blob')
}
