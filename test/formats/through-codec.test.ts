/** A decoder's error waits for its reader. */
import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { createGunzip, createZstdDecompress, gzipSync, zstdCompressSync } from 'node:zlib'
import { isDecoderError, throughCodec } from '../../src/formats/through-codec.ts'

test('through-codec: truncated input fails a reader that begins late, and not the process', async () => {
  for (const [whole, create] of [
    [gzipSync('some text'), createGunzip],
    [zstdCompressSync('some text'), createZstdDecompress],
  ] as const) {
    const decoded = throughCodec(Readable.from([whole.subarray(0, 5)]), create())
    await new Promise((resolve) => decoded.once('close', resolve))
    await assert.rejects(Array.fromAsync(decoded), isDecoderError)
  }
})
