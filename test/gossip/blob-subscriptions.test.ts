/** Bounded one-shot subscriptions for the appearance of a blob. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BLOB_SUBSCRIPTION_TTL_MS, BlobSubscriptions } from '../../src/gossip/blob-subscriptions.ts'
import { sha256 } from '../../src/wire/core/digest.ts'

const [a, b] = [sha256('a'), sha256('b')]

test('blob subscriptions: each subscriber of a blob is notified once', () => {
  const watches = new BlobSubscriptions()
  assert(watches.add(a, 'x', 0) && watches.add(a, 'y', 0) && watches.add(a, 'x', 1))
  assert(watches.add(b, 'x', 1))
  assert.deepEqual(watches.take(a, 2), ['x', 'y'])
  assert.deepEqual(watches.take(a, 2), [])
  assert.deepEqual([...watches.digests()], [b])
})

test('blob subscriptions: a subscription ends when its peer disconnects or does not renew it', () => {
  const watches = new BlobSubscriptions()
  for (const peer of ['x', 'y', 'z']) watches.add(a, peer, 0)
  watches.forgetPeer('y')
  watches.add(a, 'z', 1)
  assert.deepEqual(watches.take(a, BLOB_SUBSCRIPTION_TTL_MS), ['z'])
  assert.equal(watches.size, 0)
})

test('blob subscriptions: each peer may have a limited number, not counting expired ones', () => {
  const watches = new BlobSubscriptions()
  const taken = Array.from({ length: 5_000 }, (_, at) => watches.add(sha256(`${at}`), 'x', at))
  assert.equal(taken.filter(Boolean).length, 4_096)
  assert(watches.add(sha256('0'), 'x', 5_000), 'a renewal takes no room')
  assert(watches.add(a, 'y', 5_000))
  assert(!watches.add(a, 'x', BLOB_SUBSCRIPTION_TTL_MS))
  assert(watches.add(a, 'x', BLOB_SUBSCRIPTION_TTL_MS + 1), 'the second one ended')
})
