/** Tests retention: pins on disk, retainers in memory, and marking reachable blobs. */
import assert from 'node:assert/strict'
import { existsSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { BlobRetainers } from '../../../src/store/retention/retainers.ts'
import { SetDigest } from '../../../src/wire/core/set-digest.ts'
import type { RetainedEntry } from '../../../src/store/retention/retained-entry.ts'
import { GcTreeMarker, GcMarkSet } from '../../../src/store/retention/marks.ts'
import { Pins, type StoredPin } from '../../../src/store/retention/pins.ts'
import { sha256, type Digest } from '../../../src/wire/core/digest.ts'
import { encodeTree, type Tree } from '../../../src/wire/core/tree.ts'
import { refOf } from '../../contract/blob-store.ts'
import { log, StepClock, temporaryDirectory } from '../support.ts'

const digestOf = (name: string | number): Digest => sha256(String(name))
const pinOf = (name: string, label = name): StoredPin => ({
  digest: digestOf(name),
  size: 1,
  kind: 'file',
  label,
  atWall: '2023-11-14T22:13:20.000Z',
})
const file = (name: string | number): RetainedEntry => ({
  digest: digestOf(name),
  size: 1,
  kind: 'file',
})
const held = (retainers: BlobRetainers): Digest[] =>
  [...retainers.entries()].map(({ digest }) => digest).toSorted()
const sorted = (...names: (string | number)[]): Digest[] => names.map(digestOf).toSorted()

function setDigestOf(members: Iterable<Digest>): Digest {
  const set = new SetDigest()
  for (const digest of new Set(members)) set.include(digest)
  return set.value.digest
}

test('pins: survive a restart, with one pin per digest', () => {
  using directory = temporaryDirectory()
  const options = { directory: join(directory.path, 'pins') }
  const added: Digest[] = []
  const deps = { log, onAdded: ({ digest }: RetainedEntry) => void added.push(digest) }
  const pins = new Pins(deps, options)
  pins.add(pinOf('a'))
  pins.add(pinOf('b'))
  pins.add(pinOf('a', 'again'))
  assert.equal(pins.remove(digestOf('b')), true)
  assert.equal(pins.remove(digestOf('b')), false)
  assert.deepEqual(added, [digestOf('a'), digestOf('b'), digestOf('a')])
  writeFileSync(join(options.directory, `${digestOf('c')}.json.new`), '{')
  const again = new Pins(deps, options)
  assert.deepEqual(again.list(), [pinOf('a', 'again')])
  assert.deepEqual(readdirSync(options.directory), [`${digestOf('a')}.json`])
})

test('pins: a corrupt pin file still pins the digest in its name', () => {
  using directory = temporaryDirectory()
  const options = { directory: directory.path }
  const { label, ...rest } = pinOf('x')
  for (const [name, content] of Object.entries({
    empty: '',
    cut: '{"digest":',
    other: JSON.stringify({ ...rest, label }),
    poor: JSON.stringify(rest),
  }))
    writeFileSync(join(directory.path, `${digestOf(name)}.json`), content)
  writeFileSync(join(directory.path, 'README'), '')
  const pins = new Pins({ log, onAdded: () => undefined }, options)
  assert(pins.list().every(({ kind }) => kind === 'dir'))
  assert.deepEqual(
    new Set(pins.list().map(({ digest }) => digest)),
    new Set(sorted('empty', 'cut', 'other', 'poor')),
  )
  assert(existsSync(join(directory.path, 'README')))
})

test('retainers: expiry follows the monotonic clock and ignores wall clock jumps', () => {
  class JumpingClock extends StepClock {
    jumpMs = 0
    override wallMs(): number {
      return super.wallMs() + this.jumpMs
    }
  }
  const clock = new JumpingClock()
  const retainers = new BlobRetainers({ clock, onAdded: () => undefined })
  assert(retainers.hold('owner', [file('a')], 10_000))
  clock.jumpMs = 10 ** 15
  assert.deepEqual(held(retainers), sorted('a'))
  clock.jumpMs = -(10 ** 15)
  clock.step(9_999)
  assert.deepEqual(held(retainers), sorted('a'))
  clock.step(1)
  assert.deepEqual(held(retainers), [])
  assert.equal(retainers.renew('owner', setDigestOf([digestOf('a')]), 1), false)
})

test('retainers: a set of retained blobs can be replaced, updated, renewed by its digest, and dropped', () => {
  const clock = new StepClock()
  const retainers = new BlobRetainers({ clock, onAdded: () => undefined })
  retainers.hold('owner', [file('a'), file('b'), file('b')], 1_000)
  retainers.hold('other', [file('a')], 5_000)
  retainers.change(
    'owner',
    { add: [file('c'), file('a')], remove: [digestOf('b'), digestOf('x')] },
    1_000,
  )
  assert.equal(retainers.renew('owner', setDigestOf([digestOf('c'), digestOf('a')]), 3_000), true)
  assert.equal(retainers.renew('owner', setDigestOf([digestOf('a')]), 9_000), false)
  assert.deepEqual(held(retainers), sorted('a', 'a', 'c'))
  clock.step(2_999)
  assert.deepEqual(held(retainers), sorted('a', 'a', 'c'))
  clock.step(1)
  assert.deepEqual(held(retainers), sorted('a'))
  retainers.drop('other')
  retainers.change('new', { add: [file('n')], remove: [] }, 1_000)
  {
    using _ = retainers.use([file('used')])
    clock.step(10 ** 9)
    assert.deepEqual(held(retainers), sorted('used'))
  }
  assert.deepEqual(held(retainers), [])
})

test('retainers: the digest of a set of retained blobs does not depend on the order of updates', async () => {
  const clock = new StepClock()
  await fc.assert(
    fc.property(
      fc.array(fc.tuple(fc.boolean(), fc.nat({ max: 20 })), { maxLength: 50 }),
      (changes) => {
        const retainers = new BlobRetainers({ clock, onAdded: () => undefined })
        const model = new Set<Digest>()
        retainers.hold('owner', [], 1_000)
        for (const [isAdded, at] of changes) {
          if (isAdded) model.add(digestOf(at))
          else model.delete(digestOf(at))
          const change = isAdded
            ? { add: [file(at)], remove: [] }
            : { add: [], remove: [digestOf(at)] }
          retainers.change('owner', change, 1_000)
        }
        assert(retainers.renew('owner', setDigestOf([...model].toReversed()), 1_000))
        assert.equal(held(retainers).length, model.size)
        assert.equal(retainers.renew('owner', setDigestOf([...model, digestOf('x')]), 1_000), false)
      },
    ),
  )
})

test('retainers: an update beyond the entry limit is rejected, and the previous set is kept', () => {
  const clock = new StepClock()
  const retainers = new BlobRetainers({ clock, onAdded: () => undefined }, { entriesMax: 3 })
  assert.equal(retainers.hold('a', [file(1), file(2)], 1_000), true)
  assert.equal(retainers.hold('b', [file(3), file(4)], 1_000), false)
  assert.equal(retainers.change('a', { add: [file(3), file(4)], remove: [] }, 1_000), false)
  assert.equal(retainers.hold('b', [file(3)], 1_000), true)
  assert.equal(retainers.hold('a', [file(5), file(6)], 1_000), true)
  assert.deepEqual(held(retainers), sorted(3, 5, 6))
  clock.step(1_000)
  assert.equal(retainers.hold('b', [file(7), file(8), file(9)], 1_000), true)
})

test("marks: the garbage collector's mark set contains exactly the added digests as it grows", () => {
  const marks = new GcMarkSet()
  const names = Array.from({ length: 20_000 }, (_, at) => digestOf(at))
  for (const digest of names) assert.equal(marks.add(digest), true)
  for (const digest of names) assert.equal(marks.add(digest), false)
  assert(names.every((digest) => marks.has(digest)))
  assert.equal(marks.count, 20_000)
  assert(
    !Array.from({ length: 20_000 }, (_, at) => digestOf(-1 - at)).some((one) => marks.has(one)),
  )
})

test('GC marking: all blobs below a directory are marked reachable, and missing or invalid trees are tolerated', async () => {
  const blobs = new Map<Digest, Uint8Array>()
  const tree = (entries: Tree): Digest => {
    const bytes = encodeTree(entries)
    blobs.set(sha256(bytes), bytes)
    return sha256(bytes)
  }
  const dir = (digest: Digest) => ({ kind: 'dir', digest, size: 1 }) as const
  const leaf = (name: string) =>
    ({ kind: 'file', digest: digestOf(name), size: 1, executable: false }) as const
  const inner = tree([{ name: 'leaf', entry: leaf('leaf') }])
  const root = tree([
    { name: 'a', entry: dir(inner) },
    { name: 'b', entry: dir(inner) },
    { name: 'gone', entry: dir(digestOf('gone')) },
    { name: 'link', entry: { kind: 'symlink', target: 'a' } },
    { name: 'tool', entry: leaf('tool') },
    { name: 'wrong', entry: dir(digestOf('no tree')) },
  ])
  blobs.set(digestOf('no tree'), Buffer.from('no tree'))
  const read: Digest[] = []
  const marker = new GcTreeMarker({
    async read(digest) {
      read.push(digest)
      return blobs.get(digest)
    },
  })
  // A digest that was already marked as a file is still traversed as a directory.
  await marker.mark({ digest: root, kind: 'file' })
  assert.deepEqual(read, [])
  await marker.mark({ digest: root, kind: 'dir' })
  await marker.mark({ digest: inner, kind: 'dir' })
  assert.equal(read.length, 4)
  assert.deepEqual(new Set(read), new Set([root, inner, digestOf('gone'), digestOf('no tree')]))
  for (const digest of [root, inner, ...sorted('leaf', 'gone', 'tool', 'no tree')])
    assert(marker.marks.has(digest))
  assert.equal(marker.marks.count, 6)
  assert.equal(marker.marks.has(refOf(Buffer.from('other')).digest), false)
})
