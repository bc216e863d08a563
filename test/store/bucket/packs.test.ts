/** The format of packs, and reading them when they are damaged or gone. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import {
  deletionMarkKey,
  encodeRecord,
  BucketHold,
  PackHeader,
  PIECE_BYTES,
} from '../../../src/wire/caches/bucket-format.ts'
import { refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { never } from '../support.ts'
import { memoryObjects, openNode } from './memory-objects.ts'

const QUOTA = 2 ** 30

test('packs: the version 1 encoding is stable', () => {
  const { digest, size } = refOfBytes(Buffer.from('text'))
  const entry = {
    key: digest,
    blob: { digest, size },
    cache: 'abcdefgh2345',
    writer: 'ci',
    version: 1,
    writtenAtWallMs: 2,
    usedAtWallMs: 3,
  }
  const head = encodeRecord(PackHeader, { pieces: [[digest, size, 0]], entries: [entry] })
  const pin = { reason: 'pin', kind: 'file', label: 'l', atWall: 'w' } as const
  const hold = encodeRecord(BucketHold, { ...pin, digest, size, packs: ['p'] })
  assert.equal(
    sha256(Buffer.concat([head, hold])),
    '3b1c8f15c14c7eed6c4f4675539bac5adeb986a4ae15d5aa6ddce7477c24dfb5',
  )
})

test('packs: many small blobs are written as one object and read in one block', async () => {
  const all = new Map<string, Buffer>()
  await using writer = await openNode(memoryObjects(all), QUOTA)
  const blobs = Array.from({ length: 2_000 }, () => randomBytes(500))
  await writer.save(...blobs)
  await writer.save(...blobs)
  assert.equal(all.size, 1)
  let readCount = 0
  const counted = memoryObjects(
    all,
    (operation) => void (readCount += Number(operation === 'read')),
  )
  await using reader = await openNode(counted, QUOTA)
  for (const bytes of blobs) assert.deepEqual(await reader.read(refOfBytes(bytes)), bytes)
  assert.equal(readCount, 2, 'the head, and one block')
})

test('packs: a corrupt blob is never returned, and can be written again', async () => {
  for (const bytes of [randomBytes(100), randomBytes(PIECE_BYTES + 100)]) {
    const all = new Map<string, Buffer>()
    await using node = await openNode(memoryObjects(all), QUOTA)
    await node.save(bytes)
    for (const pack of all.values()) pack.fill('damage', pack.byteLength - 6)
    assert.equal(await node.read(refOfBytes(bytes)).catch(() => undefined), undefined)
    assert.deepEqual([node.view.damaged.size, node.reader.sizeOf(sha256(bytes))], [1, undefined])
    await node.save(bytes)
    assert.equal((await node.read(refOfBytes(bytes)))?.equals(bytes), true)
  }
})

test('packs: truncated packs, unknown versions and foreign objects do not affect other packs', async () => {
  const all = new Map<string, Buffer>([['packs/notes.txt', Buffer.from('of a person')]])
  await using writer = await openNode(memoryObjects(all), QUOTA)
  const blobs = [randomBytes(100), randomBytes(100), randomBytes(100)]
  for (const bytes of blobs) await writer.save(bytes)
  const [, first = '', second = ''] = all.keys()
  all.set(first, Buffer.from('mesh'))
  all.get(second)?.write('mesh bucket 2')
  await using reader = await openNode(memoryObjects(all), QUOTA)
  const read = await Promise.all(blobs.map((bytes) => reader.read(refOfBytes(bytes))))
  assert.deepEqual(read, [undefined, undefined, blobs[2]])
  assert.deepEqual([...reader.view.damaged.keys()].toSorted(), [first, second])
})

test('packs: after a failed read the bucket counts as empty', async () => {
  let isDown = false
  const objects = memoryObjects(new Map(), () => {
    if (isDown) throw new MeshError('MESH0510', 'down')
  })
  await using node = await openNode(objects, QUOTA)
  const bytes = randomBytes(100)
  await node.save(bytes)
  isDown = true
  await assert.rejects(node.read(refOfBytes(bytes)), { code: 'MESH0501' })
  assert.equal(await node.read(refOfBytes(bytes)), undefined)
})

test('packs: a blob in a pack that is marked for deletion is not a copy, until it is written again', async () => {
  const all = new Map<string, Buffer>()
  await using node = await openNode(memoryObjects(all), QUOTA)
  const bytes = randomBytes(100)
  const [ref = assert.fail()] = await node.save(bytes)
  assert(node.reader.keeps(ref))
  for (const pack of node.view.packs.keys()) all.set(deletionMarkKey(pack), Buffer.alloc(0))
  await node.view.refresh(never)
  assert.deepEqual([node.reader.keeps(ref), await node.read(ref)], [false, bytes])
  await node.save(bytes)
  assert(node.reader.keeps(ref))
})
