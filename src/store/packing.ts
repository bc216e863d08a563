/** Compresses what goes to other machines, where that makes it smaller: text and objects do, archives do not. */
import { promisify } from 'node:util'
import { constants, zstdCompress, zstdCompressSync, zstdDecompressSync } from 'node:zlib'

const FASTEST = { params: { [constants.ZSTD_c_compressionLevel]: 1 } }
const compress = promisify(zstdCompress)

/** Less is not worth the time. */
const PACKED_BYTES_MIN = 1024
/** What shrinks by less is sent as it is. */
const SHARE_MAX = 0.9
const HELD_BYTES_MAX = 64 * 1024 * 1024
/** After a try in vain so many more are saved: big blobs that do not shrink have many pieces. */
const TRIES_SAVED = 15

/** A frame of zstd. */
export const zstd = (bytes: Uint8Array): Promise<Uint8Array> => compress(bytes, FASTEST)

const isWorthIt = (result: Uint8Array, bytes: Uint8Array): boolean =>
  result.byteLength < bytes.byteLength * SHARE_MAX

/** Whole blobs, a few at a time: they are held in memory meanwhile. */
export class BlobPacker {
  #heldBytes = 0

  /** Undefined where it would be hardly smaller, or others are being compressed. */
  async pack(
    sizeBytes: number,
    read: () => Promise<Uint8Array | undefined>,
  ): Promise<Uint8Array | undefined> {
    if (this.#heldBytes + sizeBytes > HELD_BYTES_MAX) return undefined
    this.#heldBytes += sizeBytes
    try {
      const bytes = await read()
      if (bytes === undefined || bytes.byteLength < PACKED_BYTES_MIN) return undefined
      const result = await zstd(bytes)
      return isWorthIt(result, bytes) ? result : undefined
    } finally {
      this.#heldBytes -= sizeBytes
    }
  }
}

/** Pieces of a stream, each of which takes less time than a thread would take to begin. */
export class Packer {
  #savedTries = 0

  /** Undefined where the piece is to be sent as it is. */
  pack(bytes: Uint8Array): Uint8Array | undefined {
    if (bytes.byteLength < PACKED_BYTES_MIN) return undefined
    if (this.#savedTries > 0) {
      this.#savedTries -= 1
      return undefined
    }
    const result = zstdCompressSync(bytes, FASTEST)
    if (isWorthIt(result, bytes)) return result
    this.#savedTries = TRIES_SAVED
    return undefined
  }
}

/** Throws for a piece that is broken or too large. */
export const unpacked = (bytes: Uint8Array, bytesMax: number): Uint8Array =>
  zstdDecompressSync(bytes, { maxOutputLength: bytesMax })
