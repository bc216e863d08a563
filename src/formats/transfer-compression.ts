/** Compresses data sent to other machines, unless it is incompressible. */
import { promisify } from 'node:util'
import { constants, zstdCompress, zstdCompressSync, zstdDecompressSync } from 'node:zlib'
import { freeBuffer } from '../base/scratch-buffer.ts'

const FASTEST = { params: { [constants.ZSTD_c_compressionLevel]: 1 } }
const compress = promisify(zstdCompress)

/** Minimum size worth compressing. */
const PACKED_BYTES_MIN = 1024
/** Data that does not shrink below this ratio is sent uncompressed. */
const SHARE_MAX = 0.9
const HELD_BYTES_MAX = 64 * 1024 * 1024
/** Number of pieces to skip after an incompressible one, since the rest of the blob is probably similar. */
const TRIES_SAVED = 15

/** Each chunk of output costs a round trip to the thread pool, so one chunk has room for a typical result. */
export const compressWithZstd = (bytes: Uint8Array): Promise<Uint8Array> =>
  compress(bytes, { ...FASTEST, chunkSize: Math.max(bytes.byteLength >> 1, PACKED_BYTES_MIN) })

const compressSync = (bytes: Uint8Array): Uint8Array =>
  zstdCompressSync(bytes, {
    ...FASTEST,
    chunkSize: Math.max(bytes.byteLength >> 1, PACKED_BYTES_MIN),
  })

/** The result has no spare capacity, which would be cloned between threads or kept in a cache. */
export function compressToFit(bytes: Uint8Array): Uint8Array<ArrayBuffer> {
  // The output has room for data that does not shrink, so zlib allocates only this buffer, outside the shared pool.
  const chunkSize = bytes.byteLength + (bytes.byteLength >> 7) + Buffer.poolSize
  const output = zstdCompressSync(bytes, { ...FASTEST, chunkSize })
  const fitted = new Uint8Array(output)
  if (output.buffer.byteLength === chunkSize) freeBuffer(output.buffer)
  return fitted
}

const isWorthCompressing = (compressedBytes: number, sizeBytes: number): boolean =>
  sizeBytes >= PACKED_BYTES_MIN && compressedBytes < sizeBytes * SHARE_MAX

/** Compresses whole blobs in memory, within a memory budget. */
export class BlobCompressor {
  #heldBytes = 0

  /** Returns the compressed blob; undefined if it barely shrinks or the memory budget is used up. */
  async pack(
    sizeBytes: number,
    read: () => Promise<Uint8Array | undefined>,
  ): Promise<Uint8Array | undefined> {
    if (this.#heldBytes + sizeBytes > HELD_BYTES_MAX) return undefined
    this.#heldBytes += sizeBytes
    try {
      const bytes = await read()
      if (bytes === undefined || bytes.byteLength < PACKED_BYTES_MIN) return undefined
      const result = await compressWithZstd(bytes)
      return isWorthCompressing(result.byteLength, bytes.byteLength) ? result : undefined
    } finally {
      this.#heldBytes -= sizeBytes
    }
  }
}

/** Compresses the pieces of a stream synchronously; each is too small to be worth a thread. */
export class PieceCompressor {
  #savedTries = 0

  /** Returns the compressed piece, or undefined if it should be sent uncompressed. */
  pack(bytes: Uint8Array): Uint8Array | undefined {
    if (bytes.byteLength < PACKED_BYTES_MIN) return undefined
    if (this.#savedTries > 0) {
      this.#savedTries -= 1
      return undefined
    }
    const result = compressSync(bytes)
    if (isWorthCompressing(result.byteLength, bytes.byteLength)) return result
    this.#savedTries = TRIES_SAVED
    return undefined
  }
}

/** Like `decompressPiece`, but the result is freed on disposal. No view of it may outlive that. */
export function decompressToScratch(
  bytes: Uint8Array,
  bytesMax: number,
): Disposable & { readonly bytes: Buffer } {
  // With room to spare, zlib allocates only this buffer, outside the shared pool.
  const chunkSize = bytesMax + Buffer.poolSize
  const output = zstdDecompressSync(bytes, { maxOutputLength: bytesMax, chunkSize })
  const own = output.buffer.byteLength === chunkSize ? output.buffer : undefined
  return { bytes: output, [Symbol.dispose]: () => freeBuffer(own) }
}

/** Decompresses a piece. Throws if it is corrupt or exceeds `bytesMax`. */
export const decompressPiece = (bytes: Uint8Array, bytesMax: number): Uint8Array =>
  zstdDecompressSync(bytes, { maxOutputLength: bytesMax })
