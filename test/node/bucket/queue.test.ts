/** The root's queue of outputs for a bucket. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BucketUploadQueue } from '../../../src/node/coordinator/blobs/bucket-queue.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

const output = (at: number) => ({ kind: 'dir', digest: sha256(String(at)), size: 1 }) as const

test('bucket queue: a cache hit requeues an output at most once an hour, and a rebuild at once', () => {
  const queue = new BucketUploadQueue(() => [output(0)].values())
  assert.equal(queue.take(0).length, 1)
  queue.add(output(0), 1_000)
  assert.equal(queue.size, 0)
  queue.renew(output(0), 1_000)
  assert.equal(queue.take(1_000).length, 1)
  queue.add(output(0), 3601_000)
  assert.equal(queue.size, 1)
})

test('bucket queue: an unavailable output is dropped after seven tries', () => {
  const queue = new BucketUploadQueue(() => [output(0)].values())
  const lostCounts = [0, 1_000, 5_000, 21_000, 81_000, 141_000, 741_000].map((nowMs) => {
    const batch = queue.take(nowMs)
    assert.equal(batch.length, 1)
    const lostCount = queue.finish(batch, new Set([output(0).digest]), nowMs)
    assert.deepEqual(queue.take(nowMs + 999), [])
    return lostCount
  })
  assert.deepEqual([lostCounts, queue.size], [[0, 0, 0, 0, 0, 0, 1], 0])
})

test('bucket queue: outputs dropped from a full upload queue are requeued later from the list of known outputs', () => {
  const all = Array.from({ length: 100_010 }, (_, at) => output(at))
  let known: typeof all = []
  const queue = new BucketUploadQueue(() => known.values())
  queue.take(0)
  known = all.slice(-20)
  for (const entry of all) queue.add(entry, 0)
  assert.equal(queue.size, 100_000)
  const taken = new Set<string>()
  while (queue.size > 0) for (const { entry } of queue.take(0)) taken.add(entry.digest)
  assert.equal(taken.size, all.length)
})
