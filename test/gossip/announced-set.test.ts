/** An index node converges on a node's set of blobs, whichever announcements are lost. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { AnnouncedSet } from '../../src/gossip/announced-set.ts'
import { ProviderTable } from '../../src/gossip/provider-table.ts'
import { ANNOUNCEMENT_ITEMS_MAX, type BlobAnnouncement } from '../../src/wire/core/announcement.ts'
import { sha256, type Digest } from '../../src/wire/core/digest.ts'

const digests = Array.from({ length: 12 }, (_, at) => sha256(`${at}`))

/** Possible fates of an announcement, weighted so that most arrive. */
const ENDS = [
  ...Array.from({ length: 6 }, () => 'sent'),
  'unsent',
  'unanswered',
  'index restarts',
  'node restarts',
]

/** Sends announcements until none is pending, and returns them. */
function tell(set: AnnouncedSet, table: ProviderTable): BlobAnnouncement[] {
  const sent: BlobAnnouncement[] = []
  while (set.hasNews) {
    assert(sent.length < 100, 'announcing comes to an end')
    const announcement = set.next()
    sent.push(announcement)
    set.answered(table.announce('x', announcement, 0))
  }
  return sent
}

function held(table: ProviderTable, of: readonly Digest[] = digests): Digest[] {
  return of.filter((digest) => table.of(digest, 0).includes('x'))
}

test("announced-set: the index ends up with a node's exact set of blobs despite lost messages and restarts", async () => {
  const step = fc.oneof(
    fc.record({
      kind: fc.constantFrom('add', 'add old', 'remove'),
      at: fc.nat(digests.length - 1),
    }),
    fc.record({
      kind: fc.constantFrom(...ENDS),
      at: fc.constant(0),
    }),
  )
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
      let table = new ProviderTable()
      let set = new AnnouncedSet()
      const wanted = new Set<Digest>()
      for (const { kind, at } of steps) {
        const digest = digests[at] ?? sha256('')
        if (kind === 'add') {
          wanted.add(digest)
          set.add(digest)
        } else if (kind === 'add old') {
          wanted.add(digest)
          set.addOld(digest)
        } else if (kind === 'remove') {
          wanted.delete(digest)
          set.remove(digest)
        } else if (kind === 'sent') set.answered(table.announce('x', set.next(), 0))
        else if (kind === 'unsent') set.next()
        else if (kind === 'unanswered') table.announce('x', set.next(), 0)
        else if (kind === 'index restarts') table = new ProviderTable()
        else {
          set = new AnnouncedSet()
          for (const one of wanted) set.add(one)
        }
      }
      tell(set, table)
      // A final renewal detects whether the index node has restarted.
      set.answered(table.announce('x', set.next(), 0))
      tell(set, table)
      assert.deepEqual(
        held(table),
        digests.filter((digest) => wanted.has(digest)),
      )
      assert.equal(table.announcedBy('x'), wanted.size)
      // The index recognizes a restarted node's set by its fingerprint.
      const again = new AnnouncedSet()
      for (const one of wanted) again.add(one)
      assert.equal(tell(again, table).length, 1)
    }),
    { numRuns: 1_000 },
  )
})

test('announced-set: a restarted node does not resend digests that the index still has', () => {
  const table = new ProviderTable()
  const before = new AnnouncedSet()
  for (const digest of digests) before.add(digest)
  tell(before, table)
  const after = new AnnouncedSet()
  for (const digest of digests.toReversed()) after.add(digest)
  const [question, ...more] = tell(after, table)
  assert.deepEqual([question?.added, question?.gone, more], [[], [], []])
  after.remove(digests[0] ?? sha256(''))
  const sent = tell(after, table)
  assert.equal(sent.length, 1)
  assert.deepEqual(held(table), digests.slice(1))
})

test('announced-set: a full resend goes newest first, in messages of bounded size', () => {
  const many = Array.from({ length: 2 * ANNOUNCEMENT_ITEMS_MAX + 1 }, (_, at) => sha256(`m${at}`))
  const table = new ProviderTable()
  const set = new AnnouncedSet()
  for (const digest of many) set.add(digest)
  set.answered(table.announce('x', set.next(), 0))
  const sizes: number[] = []
  while (set.hasNews) {
    const announcement = set.next()
    if (sizes.length === 0) {
      assert.equal(announcement.from, null)
      assert.deepEqual(announcement.added, many.toReversed().slice(0, ANNOUNCEMENT_ITEMS_MAX))
    }
    sizes.push(announcement.added.length)
    set.answered(table.announce('x', announcement, 0))
  }
  assert.deepEqual(sizes, [ANNOUNCEMENT_ITEMS_MAX, ANNOUNCEMENT_ITEMS_MAX, 1])
  assert.equal(held(table, many).length, many.length)
})

test('announced-set: a digest added and removed before it is announced causes no message', () => {
  const table = new ProviderTable()
  const set = new AnnouncedSet()
  tell(set, table)
  const [one = sha256('')] = digests
  set.add(one)
  set.remove(one)
  assert(!set.hasNews)
  set.add(one)
  set.next()
  set.remove(one)
  const sent = tell(set, table)
  assert.deepEqual(held(table), [])
  assert.equal(sent.length, 2)
})
