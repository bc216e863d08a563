/** The S3 client and the collector against a real server. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { text } from 'node:stream/consumers'
import { test } from 'node:test'
import { hasCode } from '../../../src/base/errors.ts'
import { mapLimited } from '../../../src/io/async/map-limited.ts'
import { usedBytesOf } from '../../../src/store/bucket/collect-plan.ts'
import { rangeHeader } from '../../../src/store/bucket/bucket-client.ts'
import { refOfBytes } from '../../../src/wire/core/digest.ts'
import { clock, openNode } from '../../store/bucket/memory-objects.ts'
import { lacks } from '../../support/needs.ts'
import { keysIn, openObjects, startS3Server } from '../../support/s3-server.ts'

test(
  'bucket: the S3 client works against a real server',
  { skip: lacks('an S3 server') },
  async (t) => {
    const { signal } = t
    await using server = await startS3Server()
    await using bucket = await server.createBucket('client')
    await using objects = openObjects(bucket.front.origin, 'client')
    const range = { key: 'a', offsetBytes: 2, lengthBytes: 3 }

    await t.test('a missing key returns undefined, and a missing bucket throws', async () => {
      assert.equal(await objects.read(range, signal), undefined)
      await objects.delete('a', signal)
      await using absent = openObjects(server.origin, 'absent')
      await assert.rejects(absent.read(range, signal), /404 NoSuchBucket .*create the bucket/)
      await assert.rejects(keysIn(absent), { code: 'MESH0511' })
    })

    await t.test('a presigned URL is valid only for its own range', async () => {
      await objects.put('a', [Buffer.from('0123'), Buffer.from('456789')], signal)
      const url = await objects.presign(range)
      assert.equal(
        await (await fetch(url, { headers: { range: rangeHeader(range) } })).text(),
        '234',
      )
      for (const headers of [{}, { range: 'bytes=0-9' }])
        assert.equal((await fetch(url, { headers })).ok, false)
    })

    await t.test('the server refuses an upload that was damaged on the way', async () => {
      bucket.fault = (request) => {
        request.prependListener('data', (bytes: Buffer) => bytes.fill(0))
        return false
      }
      await assert.rejects(objects.put('b', [Buffer.from('text')], signal), /BadDigest/)
    })

    await t.test('an HTML response is not mistaken for an empty listing', async () => {
      bucket.fault = (_, response) => response.end('<html>Welcome</html>').writableEnded
      await assert.rejects(keysIn(objects), /no complete S3 listing/)
      bucket.fault = undefined
    })

    await t.test('a listing follows pagination', async () => {
      const keys = Array.from({ length: 9 }, (_, at) => `many/${at}`)
      await mapLimited(keys, 8, (key) => bucket.objects.put(key, [], signal))
      const listed = await keysIn({ list: () => objects.list(signal, 3) })
      assert.deepEqual(listed, ['a', ...keys])
    })

    await t.test('a 500 is retried, and a download that breaks off is resumed', async () => {
      let count = 0
      bucket.fault = (_, response) =>
        ++count % 2 === 1 && response.writeHead(500).end().writableEnded
      await objects.put('c', [Buffer.from('0123456789')], signal)
      assert((await keysIn(objects)).includes('c'))
      const read = async () =>
        text((await objects.read({ ...range, key: 'c' }, signal)) ?? assert.fail())
      assert.equal(await read(), '234')
      bucket.fault = ({ socket }, response) => {
        bucket.fault = undefined
        response.writeHead(206, { 'content-length': 3 }).write('2', () => socket.end())
        return true
      }
      assert.equal(await read(), '234')
    })

    for (const status of [403, 500])
      await t.test(
        `a pack whose download always fails with ${status} blocks neither other reads nor garbage collection`,
        async () => {
          await using own = await server.createBucket(`faulty-${status}`)
          await using front = openObjects(own.front.origin, `faulty-${status}`)
          await using old = await openNode(front, 30_000)
          const [lost, kept] = [randomBytes(5_000), randomBytes(5_000)]
          await old.save(lost, kept)
          const [first = ''] = await keysIn(front)
          const fault: typeof own.fault = ({ url }, response) =>
            url?.endsWith(first) === true && response.writeHead(status).end().writableEnded
          own.fault = fault
          await using fresh = await openNode(front, 30_000)
          for (const node of [old, fresh]) {
            assert.equal(await node.read(refOfBytes(lost)), undefined)
            assert.deepEqual(await node.read(refOfBytes(kept)), kept)
          }
          own.fault = undefined
          clock.step(30_000)
          await fresh.view.refresh(signal)
          assert.deepEqual(await fresh.read(refOfBytes(lost)), lost)
          own.fault = fault
          for (let step = 0; step < 8; step++) await fresh.save(randomBytes(5_000))
          assert(usedBytesOf(fresh.view) <= 30_000)
          assert.deepEqual([...fresh.view.undeletable.failures.keys()], [first])
        },
      )

    await t.test(
      'two nodes can write and pin while a third garbage-collects the bucket',
      async () => {
        await using shared = await server.createBucket('shared')
        await using a = await openNode(shared.objects, 2 ** 30)
        await using b = await openNode(shared.objects, 2 ** 30)
        await using collector = await openNode(shared.objects, 30_000)
        const pinned: Buffer[] = []
        const writing = [a, b].map(async (node) => {
          for (let step = 0; step < 8; step++) {
            const bytes = randomBytes(500)
            await node.save(randomBytes(10_000), bytes)
            await node.pin(bytes).then(
              () => pinned.push(bytes),
              (error: unknown) => assert(hasCode(error, 'MESH0512')),
            )
          }
        })
        for (let step = 0; step < 8; step++)
          await collector.save(randomBytes(1_000)).catch(() => [])
        await Promise.all(writing)
        await collector.save(randomBytes(1_000))
        await using fresh = await openNode(shared.objects, 30_000)
        assert(usedBytesOf(fresh.view) <= 30_000 && pinned.length > 8)
        for (const bytes of pinned) assert.deepEqual(await fresh.read(refOfBytes(bytes)), bytes)
      },
    )
  },
)
