/** Makes xz archives that ask their reader for any amount of memory. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { crc32 } from 'node:zlib'

const STREAM_HEADER_BYTES = 12
const LZMA2_FILTER = 0x21

/** Compresses with xz, and then declares a dictionary of `2 ** log2Bytes`. The archive stays valid. */
export function xzWithDictionary(content: Uint8Array, log2Bytes: number): Buffer {
  const archive = execFileSync('xz', ['-0', '--threads=1'], { input: content })
  // The block's header has its size, flags, the filter, the length of its properties, the dictionary, padding and a CRC.
  const header = archive.subarray(STREAM_HEADER_BYTES, STREAM_HEADER_BYTES + 12)
  assert.deepEqual([...header.subarray(0, 4)], [2, 0, LZMA2_FILTER, 1])
  header[4] = 2 * (log2Bytes - 12)
  header.writeUInt32LE(crc32(header.subarray(0, 8)), 8)
  return archive
}
