/** Takes the checksums that verified reads compare, from a stream that arrives in slices of any size. */
import { crc32 } from 'node:zlib'
import { PIECE_BYTES } from '../../io/fs/file-io.ts'

export class PieceChecksums {
  /** The CRC-32 of each PIECE_BYTES, once all bytes have been added. */
  readonly values: number[] = []
  #atBytes = 0

  add(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.byteLength;) {
      const index = Math.floor(this.#atBytes / PIECE_BYTES)
      const slice = bytes.subarray(at, at + PIECE_BYTES - (this.#atBytes % PIECE_BYTES))
      this.values[index] = crc32(slice, this.values[index] ?? 0)
      this.#atBytes += slice.byteLength
      at += slice.byteLength
    }
  }
}
