/** Decompresses zstd streams. */
import { constants, createZstdDecompress } from 'node:zlib'
import { throughCodec } from './through-codec.ts'

/** Each piece of output costs a round trip to the thread pool. This is the size of a zstd block; Node's default is 16 KiB. */
const OUTPUT_PIECE_BYTES = 128 * 1024

export interface UnzstdOptions {
  /** Maximum window size; 128 MiB by default. */
  readonly windowBytesMax?: number
}

/** Decompresses a zstd stream. `isDecoderError` recognizes its own errors. */
export function unzstd(
  source: AsyncIterable<Uint8Array>,
  { windowBytesMax = 128 * 1024 ** 2 }: UnzstdOptions = {},
): AsyncIterable<Uint8Array> {
  const decoder = createZstdDecompress({
    chunkSize: OUTPUT_PIECE_BYTES,
    rejectGarbageAfterEnd: true,
    params: { [constants.ZSTD_d_windowLogMax]: Math.floor(Math.log2(windowBytesMax)) },
  })
  return throughCodec(source, decoder)
}
