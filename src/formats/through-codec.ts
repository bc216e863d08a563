/** Connects a stream to one of Node's compressors or decompressors. */
import { pipeline, type Transform } from 'node:stream'

/** The reader of the result gets the errors of both, whenever it begins to read. */
export function throughCodec(source: AsyncIterable<Uint8Array>, codec: Transform): Transform {
  // A decoder reports truncated input after the pipeline has removed its listeners.
  codec.on('error', () => undefined)
  return pipeline(source, codec, () => undefined)
}

/** Returns whether zlib or zstd has rejected its input. */
export const isDecoderError = (error: unknown): error is Error & { readonly code: unknown } =>
  error instanceof Error &&
  'code' in error &&
  /^(?:Z_|ZSTD_|ERR_TRAILING_JUNK_)/.test(String(error.code))
