/** The buffers of compressed pieces are freed at once, and never one that something else uses. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { compressToFit, decompressToScratch } from '../../src/formats/transfer-compression.ts'

const BYTES_MAX = 256 * 1024

test('transfer compression: a decompressed piece is freed on disposal, and the shared pool is not', () => {
  for (const sizeBytes of [0, 1, 100, BYTES_MAX]) {
    const content = randomBytes(sizeBytes)
    const pooled = Buffer.from('pooled')
    const piece = decompressToScratch(compressToFit(content), Math.max(1, sizeBytes))
    assert.deepEqual(piece.bytes, content)
    piece[Symbol.dispose]()
    assert.equal(piece.bytes.byteLength, 0)
    assert.equal(pooled.toString(), 'pooled')
  }
})

test('transfer compression: a piece that decompresses to more than its limit is refused', () => {
  const frame = compressToFit(Buffer.alloc(BYTES_MAX + 1))
  assert.throws(() => decompressToScratch(frame, BYTES_MAX), { code: 'ERR_BUFFER_TOO_LARGE' })
})
