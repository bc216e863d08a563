/** Decompresses zstd streams. */
import { pipeline } from 'node:stream'
import { constants, createZstdDecompress } from 'node:zlib'

/** Each piece of output costs a round trip to the thread pool. This is the size of a zstd block; Node's default is 16 KiB. */
const OUTPUT_PIECE_BYTES = 128 * 1024

export interface UnzstdOptions {
  /** Maximum window size; 128 MiB by default. */
  readonly windowBytesMax?: number
}

/** Decompresses a zstd stream. Throws zlib's errors, whose codes begin with `Z_`, `ZSTD_` or `ERR_TRAILING_JUNK_`. */
export function unzstd(
  source: AsyncIterable<Uint8Array>,
  { windowBytesMax = 128 * 1024 ** 2 }: UnzstdOptions = {},
): AsyncIterable<Uint8Array> {
  const decoder = createZstdDecompress({
    chunkSize: OUTPUT_PIECE_BYTES,
    rejectGarbageAfterEnd: true,
    params: { [constants.ZSTD_d_windowLogMax]: Math.floor(Math.log2(windowBytesMax)) },
  })
  // A pipeline error destroys the decoder, so its reader gets the error.
  return pipeline(source, decoder, () => undefined)
}
