/**
 * Compresses an archive. Each zstd frame holds a fixed number of input bytes, so the output does not depend on how the
 * input was read, and a download can resume at another node, or after an eviction.
 */
import { promisify } from 'node:util'
import { constants, zstdCompress } from 'node:zlib'
import { freeBuffer } from '../../base/scratch-buffer.ts'
import type { ChunkConsumer } from '../../nix/archives/nar.ts'

const FRAME_BYTES = 2 * 1024 * 1024
const LEVEL = 1
const compress = promisify(zstdCompress)

/** Another version of the library may write other bytes. */
export const COMPRESSOR = `zstd-${process.versions['zstd']}`

/** Passes the frames of the `sizeBytes` that `pour` sends to `take`, whose calls do not overlap. */
export async function compressArchive(
  sizeBytes: number,
  pour: (take: ChunkConsumer) => Promise<void>,
  take: ChunkConsumer,
): Promise<void> {
  const frame = Buffer.allocUnsafe(Math.min(FRAME_BYTES, sizeBytes))
  const options = {
    params: { [constants.ZSTD_c_compressionLevel]: LEVEL },
    chunkSize: frame.byteLength + 1024,
  }
  let filled = 0
  const flush = async (): Promise<void> => {
    const output = await compress(frame.subarray(0, filled), options)
    await take(output)
    // A small output lies in Node's shared pool.
    if (filled > Buffer.poolSize && output.buffer.byteLength === options.chunkSize)
      freeBuffer(output.buffer)
    filled = 0
  }
  const add = async (piece: Uint8Array): Promise<void> => {
    for (let at = 0; at < piece.byteLength;) {
      const slice = piece.subarray(at, at + frame.byteLength - filled)
      frame.set(slice, filled)
      filled += slice.byteLength
      at += slice.byteLength
      if (filled === frame.byteLength) await flush()
    }
  }
  // The source may pass the next piece before the previous one is consumed.
  let last = Promise.resolve()
  try {
    await pour((piece) => (last = last.then(() => add(piece))))
  } finally {
    await Promise.allSettled([last])
  }
  if (filled > 0) await flush()
}
