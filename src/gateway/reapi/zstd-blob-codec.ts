/** zstd compression of blobs in transit. The store holds them uncompressed. */
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { constants, createZstdCompress } from 'node:zlib'
import { isDecoderError } from '../../formats/through-codec.ts'
import { unzstd } from '../../formats/unzstd.ts'
import { WeightedSemaphore } from '../../store/weighted-semaphore.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'

/** Maximum zstd window, which bounds the memory per transfer. Every zstd decoder must support this size. */
const WINDOW_BYTES_MAX = 8 * 1024 * 1024
/** Maximum concurrent compressed transfers of all clients; further ones wait. */
const COMPRESSED_AT_ONCE = 32
/** Bound on the size overhead of incompressible data, together with `GROWTH_SHARE_MAX`. */
const GROWTH_BYTES_MAX = 64 * 1024
const GROWTH_SHARE_MAX = 0.02

export class ZstdBlobCodec {
  readonly #semaphore = new WeightedSemaphore({ bytesMax: COMPRESSED_AT_ONCE })

  /** Decompresses an upload. Throws INVALID_ARGUMENT if it is not zstd, or too long for the blob. */
  async *unpacked(
    source: AsyncIterable<Uint8Array>,
    blob: BlobRef,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    await this.#semaphore.acquire(1, signal)
    try {
      yield* unzstd(bounded(source, blob), { windowBytesMax: WINDOW_BYTES_MAX })
    } catch (error) {
      if (!isDecoderError(error)) throw error
      throw new GrpcError(
        STATUS.invalidArgument,
        `the blob ${nameOf(blob)} cannot be decompressed: ${error.message} (${String(error.code)}); frames of zstd may need windows of ${WINDOW_BYTES_MAX} bytes`,
      )
    } finally {
      this.#semaphore.release(1)
    }
  }

  /** Compresses the `size` bytes of `source` at the fastest level. */
  async *packed(
    source: AsyncIterable<Uint8Array>,
    size: number,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    await this.#semaphore.acquire(1, signal)
    const encoder = createZstdCompress({
      params: { [constants.ZSTD_c_compressionLevel]: 1 },
      pledgedSrcSize: size,
    })
    // A pipeline error also destroys the encoder, so the loop below throws it.
    const feeding = pipeline(Readable.from(source), encoder).catch(() => undefined)
    try {
      for await (const piece of encoder) if (piece instanceof Uint8Array) yield piece
    } finally {
      encoder.destroy()
      await feeding
      this.#semaphore.release(1)
    }
  }
}

const nameOf = ({ digest, size }: BlobRef): string => `${digest}/${size}`

async function* bounded(
  source: AsyncIterable<Uint8Array>,
  blob: BlobRef,
): AsyncGenerator<Uint8Array> {
  const bytesMax = Math.ceil(blob.size * (1 + GROWTH_SHARE_MAX)) + GROWTH_BYTES_MAX
  let bytes = 0
  for await (const piece of source) {
    bytes += piece.byteLength
    if (bytes > bytesMax)
      throw new GrpcError(
        STATUS.invalidArgument,
        `more than ${bytesMax} compressed bytes came for the blob ${nameOf(blob)}`,
      )
    yield piece
  }
}
