/** Encodes the answer to a request for many small blobs, for every transport. */
import { hasCode } from '../base/errors.ts'
import { compressWithZstd } from '../formats/transfer-compression.ts'
import { encodeBatchInPieces, type BatchBlob } from '../wire/blobs/blob-batch.ts'
import type { Digest } from '../wire/core/digest.ts'
import type { PackOptions } from './blob-store.ts'
import type { ReadableStore } from './mirror/pull-through.ts'

const PIECE_BYTES = 256 * 1024
/** Number of concurrent reads of blobs that come from elsewhere: a client, a bucket or the origin of a mirror. */
const READS_AT_ONCE = 16

type BatchStore = Pick<ReadableStore, 'sizeOf' | 'read' | 'pack'>

interface BatchOptions extends Pick<PackOptions, 'fits'> {
  /** Makes each piece a zstd frame. */
  readonly isCompressed: boolean
  readonly isVerifiedByReceiver: boolean
}

/** Yields a batch of the available blobs. */
export async function* streamBatch(
  store: BatchStore,
  digests: readonly Digest[],
  { fits, isCompressed, isVerifiedByReceiver }: BatchOptions,
): AsyncGenerator<Uint8Array> {
  const format = isCompressed ? 'zstd batch' : 'batch'
  const local = isVerifiedByReceiver ? store.pack?.(digests, { format, fits }) : undefined
  const rest = [...(local?.lacking ?? digests)]
  for await (const { bytes, doubtful } of local?.packs ?? []) {
    rest.push(...doubtful)
    yield bytes
  }
  yield* encodeBlobs(readEach(store, rest, fits), isCompressed)
}

export async function* encodeBlobs(
  blobs: AsyncIterable<BatchBlob>,
  isCompressed: boolean,
): AsyncGenerator<Uint8Array> {
  for await (const piece of encodeBatchInPieces(blobs, PIECE_BYTES))
    if (piece.byteLength > 0) yield isCompressed ? await compressWithZstd(piece) : piece
}

async function* readEach(
  store: BatchStore,
  digests: readonly Digest[],
  fits: PackOptions['fits'],
): AsyncGenerator<BatchBlob> {
  const read = async (digest: Digest): Promise<Uint8Array | undefined> => {
    try {
      const sizeBytes = await store.sizeOf(digest, { willRead: true })
      if (sizeBytes === undefined || !fits({ digest, size: sizeBytes })) return undefined
      return await store.read(digest, sizeBytes)
    } catch (error) {
      // Treat a temporarily unavailable blob as missing.
      if (hasCode(error, 'MESH0210', 'MESH0211', 'MESH0501', 'MESH0503')) return undefined
      throw error
    }
  }
  for (let at = 0; at < digests.length; at += READS_AT_ONCE) {
    const group = digests.slice(at, at + READS_AT_ONCE)
    const found = await Promise.all(group.map(read))
    for (const [index, digest] of group.entries()) {
      const bytes = found[index]
      if (bytes !== undefined) yield { ref: { digest, size: bytes.byteLength }, bytes }
    }
  }
}
