/** Tests the encoding and limits of blob announcements. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BlobAnnouncement, ANNOUNCEMENT_ITEMS_MAX } from '../../../src/wire/core/announcement.ts'
import { decodeObject, encodeCbor, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { digestBytes, sha256 } from '../../../src/wire/core/digest.ts'

const to = { digest: sha256('a'), count: 1 }
const decode = (bytes: Uint8Array): BlobAnnouncement => decodeObject(BlobAnnouncement, bytes, 'it')

test('announcement: round-trips at just over 32 bytes per digest', () => {
  const added = Array.from({ length: ANNOUNCEMENT_ITEMS_MAX }, (_, at) => sha256(`${at}`))
  const announcement = { from: null, added, gone: [sha256('b')], to }
  const bytes = encodeObject(BlobAnnouncement, announcement)
  assert.deepEqual(decode(bytes), announcement)
  assert(bytes.byteLength < 33 * ANNOUNCEMENT_ITEMS_MAX)
})

test('announcement: truncated digests, too many digests and wrong types are rejected', () => {
  const packed = (added: unknown): Uint8Array =>
    encodeCbor({
      from: null,
      added,
      gone: new Uint8Array(),
      to: { ...to, digest: digestBytes(to.digest) },
    })
  assert.deepEqual(decode(packed(new Uint8Array(64))).added.length, 2)
  for (const wrong of [
    new Uint8Array(33),
    new Uint8Array(32 * (ANNOUNCEMENT_ITEMS_MAX + 1)),
    'x'.repeat(32),
    [digestBytes(to.digest)],
  ])
    assert.throws(() => decode(packed(wrong)), { code: 'MESH0210' })
})
