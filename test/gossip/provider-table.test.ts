/** The table of blob providers: expiry, limits and announcements. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { PROVIDERS_PER_DIGEST_MAX, ProviderTable } from '../../src/gossip/provider-table.ts'
import { SetDigest } from '../../src/wire/core/set-digest.ts'
import {
  ANNOUNCED_BLOBS_MAX,
  ANNOUNCEMENT_TTL_MS,
  type BlobSetFingerprint,
} from '../../src/wire/core/announcement.ts'
import { sha256, type Digest } from '../../src/wire/core/digest.ts'

const a = sha256('a')
const b = sha256('b')
const c = sha256('c')

function fingerprint(...digests: Digest[]): BlobSetFingerprint {
  const set = new SetDigest()
  for (const digest of digests) set.include(digest)
  return set.value
}

test('set-digest: the fingerprint is independent of order, and a removal undoes an addition', () => {
  const set = new SetDigest()
  for (const digest of [c, b, a]) set.include(digest)
  assert.deepEqual(set.value, fingerprint(a, b, c))
  set.exclude(b)
  assert.deepEqual(set.value, fingerprint(c, a))
  assert.notDeepEqual(set.value, fingerprint(a, b))
  assert.deepEqual(fingerprint(a), { digest: a, count: 1 })
})

test('provider-table: lists providers newest first', () => {
  const table = new ProviderTable()
  table.add(a, 'x', 1)
  table.add(a, 'y', 2)
  table.add(a, 'x', 3)
  assert.deepEqual(table.of(a, 3), ['x', 'y'])
  assert.deepEqual(table.of(b, 3), [])
})

test('provider-table: a peer can be removed as the provider of one blob or of all its blobs', () => {
  const table = new ProviderTable()
  for (const digest of [a, b]) table.add(digest, 'x', 1)
  table.announce('y', { from: null, added: [a, b], gone: [], to: fingerprint(a, b) }, 1)
  table.forget('x', a)
  assert.deepEqual([table.of(a, 1), table.of(b, 1)], [['y'], ['y', 'x']])
  table.forgetPeer('y')
  assert.deepEqual([table.of(a, 1), table.of(b, 1), table.size], [[], ['x'], 1])
  assert.equal(table.announcedBy('y'), 0)
  // A returning node's announcement merges with the record that was inferred earlier.
  table.add(c, 'y', 1)
  table.forgetPeer('y')
  table.announce('y', { from: null, added: [c], gone: [], to: fingerprint(c) }, 1)
  assert.deepEqual(table.of(c, 1), ['y'])
})

test('provider-table: a record expires with its lease', () => {
  const table = new ProviderTable()
  table.add(a, 'x', 0)
  table.add(a, 'y', 10)
  assert.deepEqual(table.of(a, ANNOUNCEMENT_TTL_MS - 1), ['y', 'x'])
  assert.deepEqual(table.of(a, ANNOUNCEMENT_TTL_MS), ['y'])
  assert.deepEqual([table.of(a, ANNOUNCEMENT_TTL_MS + 10), table.size], [[], 0])
})

test('provider-table: one renewal extends the expiry of all blob locations that a peer announced', () => {
  const table = new ProviderTable()
  const to = fingerprint(a, b)
  assert.deepEqual(table.announce('x', { from: null, added: [a, b], gone: [], to }, 0), to)
  const renewedAtMs = ANNOUNCEMENT_TTL_MS - 1
  assert.deepEqual(table.announce('x', { from: to, added: [], gone: [], to }, renewedAtMs), to)
  assert.deepEqual(table.of(a, renewedAtMs + ANNOUNCEMENT_TTL_MS - 1), ['x'])
  assert.deepEqual(table.of(b, renewedAtMs + ANNOUNCEMENT_TTL_MS), [])
  // Expired records cannot be renewed, even with the right fingerprint.
  const late = renewedAtMs + ANNOUNCEMENT_TTL_MS
  assert.equal(table.announce('x', { from: to, added: [], gone: [], to }, late), null)
})

test('provider-table: an incremental announcement applies only once, and only to the blob set it was computed from', () => {
  const table = new ProviderTable()
  const [one, two] = [fingerprint(a), fingerprint(b)]
  const change = { from: one, added: [b], gone: [a], to: two }
  assert.equal(table.announce('x', change, 0), null)
  table.announce('x', { from: null, added: [a], gone: [], to: one }, 0)
  for (let time = 0; time < 2; time++) assert.deepEqual(table.announce('x', change, 0), two)
  assert.deepEqual([table.of(a, 0), table.of(b, 0), table.announcedBy('x')], [[], ['x'], 1])
  assert.deepEqual(table.announce('x', { from: one, added: [c], gone: [], to: one }, 0), two)
  assert.deepEqual(table.of(c, 0), [])
  // `from: null` replaces all earlier announcements.
  table.announce('x', { from: null, added: [c, c], gone: [], to: fingerprint(c) }, 0)
  assert.deepEqual([table.of(b, 0), table.of(c, 0), table.announcedBy('x')], [[], ['x'], 1])
})

test('provider-table: evicts the oldest records when full, and limits the records per peer', () => {
  const table = new ProviderTable({ digestsMax: 100 })
  for (let at = 0; at < 1000; at++) {
    table.add(sha256(`${at}`), 'x', at)
    table.add(a, `p${at}`, at)
  }
  assert(table.size > 95 && table.size <= 100, `${table.size} digests`)
  assert.equal(table.of(a, 1000).length, PROVIDERS_PER_DIGEST_MAX)
  assert.equal(table.of(a, 1000)[0], 'p999')
  assert.deepEqual(table.of(sha256('900'), 1000), [])
  assert.equal(table.of(sha256('999'), 1000).length, 1)

  const greedy = new ProviderTable()
  let held: BlobSetFingerprint | null = null
  for (let at = 0; at <= ANNOUNCED_BLOBS_MAX; at += 4096) {
    const added = Array.from({ length: 4096 }, (_, index) => sha256(`${at + index}`))
    held = greedy.announce('x', { from: held, added, gone: [], to: fingerprint(...added) }, 0)
  }
  assert.equal(greedy.announcedBy('x'), ANNOUNCED_BLOBS_MAX)
})

test('provider-table: evicted blob locations no longer count towards the peer that announced them', () => {
  const table = new ProviderTable({ digestsMax: 2 })
  table.announce('x', { from: null, added: [a, b, c], gone: [], to: fingerprint(a, b, c) }, 0)
  assert.equal(table.announcedBy('x'), 2)
  for (let peer = 0; peer < PROVIDERS_PER_DIGEST_MAX; peer++) table.add(c, `p${peer}`, 0)
  assert.equal(table.announcedBy('x'), 1)
})

test('provider-table: a flooding peer evicts only its own records', () => {
  const table = new ProviderTable({ digestsMax: 1_000 })
  const mine = Array.from({ length: 300 }, (_, at) => sha256(`of others ${at}`))
  for (const [at, digest] of mine.entries()) table.add(digest, `p${at % 5}`, 0)
  let last: Digest[] = []
  for (let round = 0; round < 20; round++) {
    const added = Array.from({ length: 400 }, (_, at) => sha256(`${round} ${at}`))
    const to = fingerprint(...added)
    // Each round starts from scratch, which leaves the earlier records dead but still in the table.
    table.announce('mallory', { from: null, added, gone: [], to }, round)
    last = added
  }
  assert.equal(mine.filter((digest) => table.of(digest, 20).length === 1).length, 300)
  assert.equal(last.filter((digest) => table.of(digest, 20)[0] === 'mallory').length, 400)
  assert(table.size <= 1_000)
})
