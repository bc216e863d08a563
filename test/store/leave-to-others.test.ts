/** Tests that a full node can drop blobs that it keeps only for other nodes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import type { BlobRemoval } from '../../src/store/fs/blob-files.ts'
import type { RetainedEntry } from '../../src/store/retention/retained-entry.ts'
import type { BlobRef } from '../../src/wire/core/digest.ts'
import { SetDigest } from '../../src/wire/core/set-digest.ts'
import { encodeTree } from '../../src/wire/core/tree.ts'
import { bytesOf } from '../contract/blob-store.ts'
import { log, StepClock, temporaryDirectory } from './support.ts'

const HOUR_MS = 60 * 60_000
const file = (ref: BlobRef): RetainedEntry => ({ ...ref, kind: 'file' })

test('leave-to-others: blobs handed to another node are removed at once, unless they or their tree are in use or pinned', async () => {
  using directory = temporaryDirectory()
  const clock = new StepClock()
  await using store = await openFsBlobStore({ clock, log }, { directory: directory.path })
  const refs: BlobRef[] = []
  for (let seed = 0; seed < 6; seed++) {
    refs.push(await store.put(bytesOf(1_000 + seed, seed)))
    clock.step(60_000)
  }
  const [plain, shared, used, pinned, own, unwanted] = refs
  assert(plain && shared && used && pinned && own && unwanted)
  const treeOf = async (...parts: readonly BlobRef[]): Promise<RetainedEntry> => {
    const entries = parts.map((ref, at) => ({
      name: `${at}`,
      entry: { kind: 'file', executable: false, ...ref } as const,
    }))
    return { ...(await store.put(encodeTree(entries))), kind: 'dir' }
  }
  const output = await treeOf(plain, shared)
  const input = await treeOf(shared, own)
  store.retainers.hold('owner', [file(used), output, file(pinned)], HOUR_MS)
  store.pins.add({ ...pinned, kind: 'file', label: '', atWall: new Date(0).toISOString() })
  using using1 = store.retainers.use([file(used), input])
  void using1
  assert.deepEqual(await store.keptForOthers(10), [file(pinned), output])
  assert.deepEqual(await store.keptForOthers(1), [file(pinned)])

  const gone: BlobRemoval[] = []
  store.onGone((what) => void gone.push(what))
  const dropped = await store.leaveToOthers([output, file(pinned)])
  assert.deepEqual(dropped, { count: 2, bytes: 2 * 4096 })
  assert.deepEqual(
    gone.map(({ reason, digests }) => [reason, new Set(digests)]),
    [['moved', new Set([output.digest, plain.digest])]],
  )
  const left = [shared, used, pinned, own, unwanted]
  assert.deepEqual(await store.missing([plain, ...left]), [plain])
  assert.deepEqual(await store.keptForOthers(10), [])
})

test('leave-to-others: a blob handed to another node keeps its retainer, but a new local copy can be evicted', async () => {
  using directory = temporaryDirectory()
  const clock = new StepClock()
  await using store = await openFsBlobStore(
    { clock, log },
    { directory: directory.path, floorBytes: 0 },
  )
  const ref = await store.put(bytesOf(1_000))
  store.retainers.hold('owner', [file(ref)], 10 * HOUR_MS)
  await store.leaveToOthers([file(ref)])
  const set = new SetDigest()
  set.include(ref.digest)
  assert(store.retainers.renew('owner', set.value.digest, 10 * HOUR_MS))
  await store.put(bytesOf(1_000))
  clock.step(2 * HOUR_MS)
  const { evicted } = await store.collect({ freeBytes: Infinity })
  assert.equal(evicted.count, 1)
})

for (const when of ['during', 'after'])
  test(`leave-to-others: a blob that is built again ${when} its move is retained`, async () => {
    using directory = temporaryDirectory()
    const clock = new StepClock()
    await using store = await openFsBlobStore(
      { clock, log },
      { directory: directory.path, floorBytes: 0 },
    )
    const ref = await store.put(bytesOf(1_000))
    store.retainers.hold('owner', [file(ref)], 10 * HOUR_MS)
    const moved = await store.keptForOthers(1)
    if (when === 'after') await store.leaveToOthers(moved)
    {
      using _ = store.retainers.use([file(ref)])
      await store.put(bytesOf(1_000))
    }
    if (when === 'during') await store.leaveToOthers(moved)
    clock.step(2 * HOUR_MS)
    await store.collect({ freeBytes: Infinity })
    assert(store.isListed(ref.digest))
  })

test('leave-to-others: a blob that is needed anew stays, also if another of its batch has left before it', async () => {
  using directory = temporaryDirectory()
  const clock = new StepClock()
  await using store = await openFsBlobStore({ clock, log }, { directory: directory.path })
  const [fast, slow] = [await store.put(bytesOf(1_000)), await store.put(bytesOf(1_001))]
  store.retainers.hold('owner', [file(fast), file(slow)], HOUR_MS)
  await store.keptForOthers(2)
  store.retainers.use([file(slow)])[Symbol.dispose]()
  await store.leaveToOthers([file(fast)])
  await store.leaveToOthers([file(slow)])
  assert.deepEqual(await store.missing([fast, slow]), [fast])
})
