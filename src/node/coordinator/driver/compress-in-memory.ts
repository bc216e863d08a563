/** Compresses the scheduler's finished jobs in memory. The bytes never leave the process, so V8's format is safe. */
import { deserialize, serialize } from 'node:v8'
import { constants, zstdCompressSync, zstdDecompressSync } from 'node:zlib'

const FASTEST = { params: { [constants.ZSTD_c_compressionLevel]: 1 } }

export function compressInMemory<T>(value: T): () => T {
  // Copy the result, which is a view of a larger buffer.
  const bytes = new Uint8Array(zstdCompressSync(serialize(value), FASTEST))
  return () => deserialize(zstdDecompressSync(bytes))
}
