/** The root's choice of the nodes that keep named caches. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { StoredCacheNode } from '../../../../src/node/coordinator/caches/cache-registry.ts'
import {
  FORGET_OFFLINE_NODE_MS,
  awaitsSecondCopy,
  chooseCacheNodes,
  REPLACE_LOST_KEEPER_MS,
  REPLACE_STOPPED_KEEPER_MS,
  type CacheNodeCandidate,
} from '../../../../src/node/coordinator/caches/placement.ts'

function candidate(
  name: string,
  more: Partial<CacheNodeCandidate> = {},
  isWorker = false,
): CacheNodeCandidate {
  const record = { peerId: name, name, addresses: [], http: null }
  return {
    record: { ...record, roles: isWorker ? ['store', 'worker'] : ['store'] },
    endpoint: undefined,
    mayHold: true,
    isRoot: false,
    isReachable: true,
    copiedFrom: [],
    ...more,
  }
}

const place = (
  nodes: readonly StoredCacheNode[],
  candidates: readonly CacheNodeCandidate[],
  nowWallMs = 0,
) =>
  chooseCacheNodes(nodes, new Map(candidates.map((one) => [one.record.peerId, one])), {
    nowWallMs,
  })
const keepers = (nodes: readonly StoredCacheNode[]) =>
  nodes
    .filter(({ isKeeper, goneAtWallMs }) => isKeeper && goneAtWallMs === undefined)
    .map(({ record }) => record.name)
    .toSorted()

test('cache placement: endpoints and store nodes come before workers, the root and nodes behind NAT', () => {
  const all = [
    candidate('nat', { isReachable: false }),
    candidate('root', { isRoot: true }),
    candidate('worker', {}, true),
    candidate('store'),
    candidate('edge', { endpoint: {} }),
  ]
  assert.deepEqual(keepers(place([], all)), ['edge', 'store'])
  assert.deepEqual(keepers(place([], all.slice(0, 3))), ['root', 'worker'])
  const saver = candidate('saver', { hasBucket: true }, true)
  assert.deepEqual(keepers(place([], [...all, saver])), ['edge', 'saver'])
  const [untrusted] = place([], [candidate('edge', { endpoint: {}, mayHold: false })])
  assert.deepEqual([untrusted?.hasIndex, untrusted?.isKeeper], [false, false])
})

test('cache placement: a keeper stays until its successors have copied its entries', () => {
  const [w, a] = [candidate('w', {}, true), candidate('a')]
  const before = place([], [w, a])
  const during = place(before, [w, candidate('a', { copiedFrom: ['w'] }), candidate('b')])
  assert.deepEqual(keepers(during), ['a', 'b', 'w'])
  const copied = ['a', 'b'].map((name) => candidate(name, { copiedFrom: ['w'] }))
  assert.deepEqual(keepers(place(during, [w, ...copied])), ['a', 'b'])
})

test('cache placement: a lost keeper is replaced after a delay, and forgotten much later', () => {
  const [a, b, c] = [candidate('a'), candidate('b'), candidate('c')]
  const gone = place(place([], [a, b, c]), [b, c])
  assert.deepEqual(keepers(place(gone, [b, c], REPLACE_LOST_KEEPER_MS - 1)), ['b'])
  const replaced = place(gone, [b, c], REPLACE_LOST_KEEPER_MS)
  assert.deepEqual([keepers(replaced), replaced.length], [['b', 'c'], 3])
  assert.equal(place(replaced, [b, c], FORGET_OFFLINE_NODE_MS).length, 2)
})

test('cache placement: a keeper that leaves for good is replaced at once, and is not listed afterwards', () => {
  const [a, b, c] = [candidate('a'), candidate('b'), candidate('c')]
  const during = place(
    place([], [a, b, c]),
    [{ ...a, leaves: 'for good' }, b, c],
    FORGET_OFFLINE_NODE_MS,
  )
  assert.deepEqual(
    during.map(({ hasIndex }) => hasIndex),
    [true, true, true],
  )
  const after = place(during, [b, c], FORGET_OFFLINE_NODE_MS)
  assert.deepEqual([keepers(after), after.length], [['b', 'c'], 2])
})

test('cache placement: a restart moves no cache, unless the last keeper stops', () => {
  const [a, b, c] = [candidate('a'), candidate('b'), candidate('c')]
  const one = place(place([], [a, b, c]), [{ ...a, leaves: 'for now' }, b, c])
  assert.deepEqual(keepers(one), ['a', 'b'])
  const gone = place(one, [b, c])
  assert.deepEqual(keepers(place(gone, [b, c], REPLACE_STOPPED_KEEPER_MS - 1)), ['b'])
  assert.deepEqual(keepers(place(gone, [b, c], REPLACE_STOPPED_KEEPER_MS)), ['b', 'c'])
  assert.deepEqual(keepers(place(one, [{ ...b, leaves: 'for now' }, c])), ['b', 'c'])
})

test('cache placement: a keeper is replaced at once if its name returns with a new key', () => {
  const [a, b] = [candidate('a'), candidate('b')]
  const empty = { ...a, record: { ...a.record, peerId: 'new' } }
  assert.deepEqual(keepers(place(place([], [a, b]), [b, empty])), ['a', 'b'])
})

test('cache placement: a store node that joins replaces a lost keeper at once', () => {
  const [a, b] = [candidate('a'), candidate('b')]
  const gone = place(place([], [a, b]), [b], REPLACE_STOPPED_KEEPER_MS)
  const keepersWith = (sinceWallMs: number) =>
    keepers(place(gone, [b, candidate('c', { sinceWallMs })], REPLACE_STOPPED_KEEPER_MS + 1))
  assert.deepEqual(
    [keepersWith(0), keepersWith(REPLACE_STOPPED_KEEPER_MS + 1)],
    [['b'], ['b', 'c']],
  )
})

test('cache placement: after the whole mesh was off for months, a keeper that returns late keeps its entries', () => {
  const [worker, a, b] = [candidate('worker', {}, true), candidate('a'), candidate('b')]
  const stopped = place(place([], [worker]), [], 1)
  const nowWallMs = 13 * FORGET_OFFLINE_NODE_MS
  const started = chooseCacheNodes(stopped, new Map(), { nowWallMs, uptimeMs: 3600_000 })
  assert.deepEqual(keepers(place(started, [a, b, worker], nowWallMs)), ['a', 'b', 'worker'])
})

test('cache placement: the second copy is awaited from the loss of a keeper until its successor has copied', () => {
  const a = candidate('a', { copiedFrom: ['b', 'c'] })
  const b = candidate('b', { copiedFrom: ['a'] })
  const c = candidate('c', { sinceWallMs: 0 })
  const awaits = (nodes: readonly StoredCacheNode[], ...all: readonly CacheNodeCandidate[]) =>
    awaitsSecondCopy(nodes, new Map(all.map((one) => [one.record.peerId, one])))
  const before = place([], [a, b, c])
  const after = place(before, [a, c])
  assert.deepEqual(
    [keepers(before), keepers(after)],
    [
      ['a', 'b'],
      ['a', 'c'],
    ],
  )
  assert.equal(awaits(before, a, b, c), false)
  assert.equal(awaits(before, a), false, 'no node could make a copy')
  assert.equal(awaits(before, a, c), true, 'the successor is not chosen yet')
  assert.equal(awaits(after, a, c), true, 'it has not copied yet')
  assert.equal(awaits(after, a, { ...c, copiedFrom: ['a'] }), false)
})
