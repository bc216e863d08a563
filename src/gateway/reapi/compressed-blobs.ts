/** Blobs that clients send and read compressed with zstd. Stores hold them as they are. */
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { constants, createZstdCompress } from 'node:zlib'
import { unzstd } from '../../formats/unzstd.ts'
import { ByteWindow } from '../../store/byte-window.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'

/** Memory of one blob on its way: what each decoder of zstd has to be ready for. */
const WINDOW_BYTES_MAX = 8 * 1024 * 1024
/** Blobs on their way, of all clients together; further ones wait. */
const COMPRESSED_AT_ONCE = 32
/** Bytes that do not shrink grow by less than this, however many frames they are in. */
const GROWTH_BYTES_MAX = 64 * 1024
const GROWTH_SHARE_MAX = 0.02

export class CompressedBlobs {
  readonly #room = new ByteWindow({ bytesMax: COMPRESSED_AT_ONCE })

  /** What a client has compressed. Throws INVALID_ARGUMENT for what is not zstd, or more than the blob can need. */
  async *unpacked(
    source: AsyncIterable<Uint8Array>,
    blob: BlobRef,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    await this.#room.acquire(1, signal)
    try {
      yield* unzstd(bounded(source, blob), { windowBytesMax: WINDOW_BYTES_MAX })
    } catch (error) {
      const code = error instanceof Error && 'code' in error ? String(error.code) : ''
      if (!(error instanceof Error) || !/^Z(?:STD)?_/.test(code)) throw error
      throw new GrpcError(
        STATUS.invalidArgument,
        `the blob ${nameOf(blob)} cannot be decompressed: ${error.message} (${code}); frames of zstd may need windows of ${WINDOW_BYTES_MAX} bytes`,
      )
    } finally {
      this.#room.release(1)
    }
  }

  /** Compressed quickly: it goes no further than this machine. `size` is that of all that the source has. */
  async *packed(
    source: AsyncIterable<Uint8Array>,
    size: number,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    await this.#room.acquire(1, signal)
    const encoder = createZstdCompress({
      params: { [constants.ZSTD_c_compressionLevel]: 1 },
      pledgedSrcSize: size,
    })
    // Its error also destroys the encoder, whose reader gets it.
    const feeding = pipeline(Readable.from(source), encoder).catch(() => undefined)
    try {
      for await (const piece of encoder) if (piece instanceof Uint8Array) yield piece
    } finally {
      encoder.destroy()
      await feeding
      this.#room.release(1)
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
