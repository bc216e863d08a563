/** Tests blob batch uploads that arrive in arbitrary chunks or are malformed. */
import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { storeBatch } from '../../../src/node/api/blob-batch.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { BATCH_BYTES_MAX } from '../../../src/wire/api/api.ts'
import { digestBytes, sha256, type Digest } from '../../../src/wire/core/digest.ts'

const BLOBS = [0, 1, 39, 40, 700, 3000].map((size, at) => Buffer.alloc(size, at))

function packed(bytes: Uint8Array, digest: Digest = sha256(bytes)): Buffer {
  const size = Buffer.alloc(8)
  size.writeBigUInt64BE(BigInt(bytes.byteLength))
  return Buffer.concat([digestBytes(digest), size, bytes])
}

function inPieces(bytes: Buffer, pieceBytes: number): Readable {
  const pieces: Buffer[] = []
  for (let at = 0; at < bytes.byteLength; at += pieceBytes)
    pieces.push(bytes.subarray(at, at + pieceBytes))
  return Readable.from(pieces)
}

test('blob batch: is stored correctly however the body is chunked', async () => {
  const batch = Buffer.concat(BLOBS.map((bytes) => packed(bytes)))
  for (const pieceBytes of [1, 7, 41, 1000, batch.byteLength]) {
    await using store = openMemoryBlobStore()
    assert.equal(await storeBatch(store, inPieces(batch, pieceBytes)), BLOBS.length)
    for (const bytes of BLOBS)
      assert.deepEqual(Buffer.from((await store.read(sha256(bytes), 4000)) ?? []), bytes)
  }
})

test('blob batch: a truncated batch is rejected, and its complete blobs are kept', async () => {
  const [first = Buffer.alloc(0), second = Buffer.alloc(0)] = BLOBS.slice(-2)
  const batch = Buffer.concat([packed(first), packed(second)])
  for (const [length, message] of [
    [760, 'the blob batch ends inside a head, at byte 740'],
    [2000, 'the blob batch ends inside a blob of 3000 bytes, at byte 740'],
  ] as const) {
    await using store = openMemoryBlobStore()
    const storing = storeBatch(store, inPieces(batch.subarray(0, length), 64))
    await assert.rejects(storing, { code: 'MESH0210', message })
    assert.deepEqual(store.stats(), { count: 1, bytes: 700 })
  }
})

test('blob batch: after a digest mismatch the body is drained, so that the client sees the error', async () => {
  await using store = openMemoryBlobStore()
  const wrong = packed(Buffer.from('other bytes'), sha256(Buffer.from('these bytes')))
  const body = inPieces(Buffer.concat([wrong, Buffer.alloc(200_000)]), 1000)
  const isRead = new Promise((resolve) => void body.once('end', resolve))
  await assert.rejects(storeBatch(store, body), { code: 'MESH0502' })
  await isRead
  assert.deepEqual(store.stats(), { count: 0, bytes: 0 })
})

test('blob batch: an oversized batch is rejected instead of buffered', async () => {
  await using store = openMemoryBlobStore()
  const head = packed(new Uint8Array())
  head.writeBigUInt64BE(2n ** 62n, 32)
  const piece = Buffer.alloc(1024 * 1024)
  const body = Readable.from([head, ...Array.from({ length: 20 }, () => piece)])
  await assert.rejects(storeBatch(store, body), {
    code: 'MESH0211',
    message: `the blob batch has more than ${BATCH_BYTES_MAX + 1024 * 1024} bytes`,
  })
})
