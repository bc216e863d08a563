/** Decompression of multi-frame zstd streams, split at arbitrary points. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { constants, zstdCompressSync } from 'node:zlib'
import { unzstd, type UnzstdOptions } from '../../src/formats/unzstd.ts'

async function read(
  compressed: Buffer,
  pieceBytes = compressed.byteLength,
  options: UnzstdOptions = {},
): Promise<Buffer> {
  async function* pieces(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < compressed.byteLength; at += pieceBytes)
      yield compressed.subarray(at, at + pieceBytes)
  }
  const found: Uint8Array[] = []
  for await (const piece of unzstd(pieces(), options)) found.push(Buffer.from(piece))
  return Buffer.concat(found)
}

/** A frame without content, which readers skip. */
const SKIPPED = Buffer.from('502a4d1804000000feedbeef', 'hex')

test('unzstd: all frames are decoded, however the input is split', async () => {
  const parts = [Buffer.from('one'), randomBytes(200_000), Buffer.alloc(0), Buffer.alloc(300_000)]
  const frames = parts.flatMap((part) => [SKIPPED, zstdCompressSync(part)])
  const compressed = Buffer.concat([...frames, SKIPPED])
  for (const pieceBytes of [compressed.byteLength, 65_536, 1_009])
    assert.deepEqual(await read(compressed, pieceBytes), Buffer.concat(parts))
})

test('unzstd: corrupt or truncated input and oversized windows are rejected', async () => {
  const frame = zstdCompressSync(Buffer.from('some text'))
  await assert.rejects(read(frame.subarray(0, -1)), { code: 'Z_BUF_ERROR' })
  await assert.rejects(read(Buffer.concat([frame, frame.subarray(0, 5)])), { code: 'Z_BUF_ERROR' })
  await assert.rejects(read(Buffer.alloc(0)), { code: 'Z_BUF_ERROR' })
  const followed = Buffer.concat([frame, Buffer.from('no frame')])
  for (const pieceBytes of [followed.byteLength, frame.byteLength, 1])
    await assert.rejects(read(followed, pieceBytes), { code: 'ERR_TRAILING_JUNK_AFTER_STREAM_END' })
  const wide = zstdCompressSync(Buffer.alloc(3_000_000), {
    params: { [constants.ZSTD_c_windowLog]: 22 },
  })
  const windowBytesMax = 1024 * 1024
  await assert.rejects(read(wide, wide.byteLength, { windowBytesMax }), {
    code: 'ZSTD_error_frameParameter_windowTooLarge',
  })
  assert.equal((await read(wide)).byteLength, 3_000_000)
})
