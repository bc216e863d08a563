/** A walk skips the directories that the store knows to be complete. The tests count listings read and index lookups. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { diskBytesOfAll } from '../../../src/base/blocks.ts'
import { LackingCopies } from '../../../src/node/caches/lacking-copies.ts'
import { openFetcher } from '../../../src/store/fetcher.ts'
import type { BlobRemoval } from '../../../src/store/fs/blob-files.ts'
import { findIncompleteEntries } from '../../../src/store/incomplete-entries.ts'
import { LastAccessClock } from '../../../src/store/retention/last-access-clock.ts'
import { CompleteTrees } from '../../../src/store/trees/complete-trees.ts'
import { WalkedDirectories } from '../../../src/store/trees/walked-directories.ts'
import { refOfBytes, sha256, type BlobRef, type Digest } from '../../../src/wire/core/digest.ts'
import { encodeTree, type Entry, type Tree } from '../../../src/wire/core/tree.ts'
import { rot } from '../../support/rot.ts'
import { HOUR_MS, openStore, pinOf } from '../retention/store-lab.ts'
import { log, never, random, StepClock, temporaryDirectory } from '../support.ts'

type Lab = Awaited<ReturnType<typeof openStore>>
type Directory = Extract<Entry, { kind: 'dir' }>

const FILES_PER_DIRECTORY = 10
const fileOf = (ref: BlobRef): Entry => ({ kind: 'file', ...ref, executable: false })
const listingOf = (entries: readonly Entry[]): Tree =>
  entries.map((entry, at) => ({ name: `${at}`, entry }))

async function directoryOf({ store }: Lab, entries: readonly Entry[]): Promise<Directory> {
  return { kind: 'dir', ...(await store.put(encodeTree(listingOf(entries)))) }
}

async function putToolchain(lab: Lab, directoryCount = 4) {
  const files: BlobRef[] = []
  const parts: Directory[] = []
  while (parts.length < directoryCount) {
    for (let at = 0; at < FILES_PER_DIRECTORY; at++) files.push(await lab.put(100))
    parts.push(await directoryOf(lab, files.slice(-FILES_PER_DIRECTORY).map(fileOf)))
  }
  const root = await directoryOf(lab, parts)
  const closure = async (): Promise<Directory> =>
    directoryOf(lab, [root, await directoryOf(lab, [fileOf(await lab.put(100))])])
  const [first = assert.fail()] = files
  return { files, first, parts, root, closure }
}

const fetch = ({ store, clock }: Lab, entry: Entry): Promise<unknown> =>
  openFetcher({
    store,
    clock,
    log,
    random,
    complete: store.completeTrees,
  }).fetchTrees([entry], { signal: never })

async function costOf(t: TestContext, { store, components }: Lab, work: () => Promise<unknown>) {
  const lookups = t.mock.method(components.index, 'find')
  const reads = [t.mock.method(store, 'read'), t.mock.method(components.files, 'readQuietly')]
  await work()
  const cost = {
    listings: reads.reduce((sum, { mock }) => sum + mock.callCount(), 0),
    blobs: new Set(lookups.mock.calls.map((call) => call.arguments[0])).size,
  }
  t.mock.restoreAll()
  return cost
}

const askKeeper = ({ store }: Lab, entry: Directory, kind: 'new' | 'audit'): Promise<unknown> =>
  new LackingCopies(store).among([{ entry, usedAtWallMs: 0 }], { kind, failedForMs: 0 })

const WALKS: Record<string, (lab: Lab, entry: Directory) => Promise<unknown>> = {
  'a worker': fetch,
  'a keeper': (lab, entry) => askKeeper(lab, entry, 'new'),
  "a keeper's audit": (lab, entry) => askKeeper(lab, entry, 'audit'),
  'the check of a pin': ({ store }, entry) => findIncompleteEntries(store, [entry]),
}

for (const [who, walk] of Object.entries(WALKS))
  test(`complete trees: ${who} reads only what is new in a closure, also after other removals`, async (t) => {
    await using lab = await openStore()
    const { closure } = await putToolchain(lab, 8)
    await walk(lab, await closure())
    await lab.store.delete((await lab.put()).digest)
    await lab.checked(2 * HOUR_MS)
    await lab.store.completeTrees.writeUses()
    const next = await closure()
    const { listings, blobs } = await costOf(t, lab, () => walk(lab, next))
    assert.equal(listings, 2)
    // Three are new. The scrubber may look at a few others meanwhile.
    assert.ok(blobs < 12, `${blobs} of 92 blobs were looked up`)
  })

test('complete trees: a removal costs the directories that contain the blob', async (t) => {
  await using lab = await openStore()
  const { root, first, parts } = await putToolchain(lab)
  await fetch(lab, root)
  const bytes = (await lab.store.read(first.digest, first.size)) ?? assert.fail()
  await lab.store.delete(first.digest)
  const isKnown = ({ digest }: BlobRef) => lab.store.completeTrees.find(digest) !== undefined
  assert.deepEqual([root, ...parts].map(isKnown), [false, false, true, true, true])
  await assert.rejects(fetch(lab, root), { code: 'MESH0501' })
  assert.deepEqual(await findIncompleteEntries(lab.store, [root]), [root])
  await lab.store.put(bytes)
  assert.equal((await costOf(t, lab, () => fetch(lab, root))).listings, 2)
  assert.equal(isKnown(root), true)
})

test('complete trees: eviction marks pinned and retained trees from memory', async (t) => {
  await using lab = await openStore()
  const [pinned, leased] = [await putToolchain(lab), await putToolchain(lab)]
  for (const { root } of [pinned, leased]) await fetch(lab, root)
  lab.store.pins.add(pinOf(pinned.root, 'dir'))
  using _ = lab.store.retainers.use([leased.root])
  const { classes } = await lab.store.usage()
  assert.deepEqual([classes.pinned.count, classes.leased.count], [45, 45])
  const other = await lab.put()
  lab.store.pins.add(pinOf(other, 'file'))
  const cost = await costOf(t, lab, () => lab.store.evict([]))
  assert.deepEqual(cost, { listings: 0, blobs: 1 })
})

test('complete trees: a skipped tree is evicted by the time of the skip', async () => {
  await using lab = await openStore()
  const { root, files } = await putToolchain(lab)
  await fetch(lab, root)
  const after = async <T>(work: () => Promise<T>): Promise<T> => {
    lab.clock.step(70_000)
    return await work()
  }
  const before = await after(lab.put)
  await after(() => fetch(lab, root))
  const later = await after(lab.put)
  lab.clock.step(2 * HOUR_MS)
  await lab.store.collect({ freeBytes: 1 })
  assert.deepEqual([lab.countOf([before]), lab.countOf(files), lab.countOf([later])], [0, 40, 1])
  await lab.store.collect({ freeBytes: lab.store.space().usedBytes - diskBytesOfAll([later]) })
  assert.deepEqual([lab.countOf(files), lab.countOf([later])], [0, 1])
})

test('complete trees: a fetch notices a file that it has skipped, and that is removed meanwhile', async () => {
  await using lab = await openStore()
  const { store, clock } = lab
  const { root, first } = await putToolchain(lab)
  await fetch(lab, root)
  const late = Buffer.from('late')
  const tree = await directoryOf(lab, [first, refOfBytes(late)].map(fileOf))
  const fetcher = openFetcher({ store, clock, log, random, complete: store.completeTrees })
  const copyLocal = async (): Promise<void> => {
    await store.put(late)
    await store.delete(first.digest)
  }
  await assert.rejects(fetcher.fetchTrees([tree], { signal: never, copyLocal }), {
    code: 'MESH0501',
  })
})

test('complete trees: a restart keeps the time of a skip, and checks the tree again', async () => {
  using directory = temporaryDirectory()
  const earlier = await openStore({ directory: directory.path })
  const { root, first } = await putToolchain(earlier)
  await fetch(earlier, root)
  earlier.clock.step(70_000)
  await fetch(earlier, root)
  const skippedAtMs = earlier.clock.wallMs()
  await earlier[Symbol.asyncDispose]()
  rot(join(directory.path, 'blob', first.digest.slice(0, 2), first.digest))
  await using lab = await openStore({ directory: directory.path })
  const times = (await Array.fromAsync(lab.store.list())).map((blob) => blob.usedAtWallMs)
  assert.ok(Math.min(...times) >= skippedAtMs)
  assert.deepEqual(await findIncompleteEntries(lab.store, [root]), [root])
})

test('complete trees: damage is found within a day, and its period includes the skips', async () => {
  await using lab = await openStore()
  const { root, first, files } = await putToolchain(lab)
  await fetch(lab, root)
  const gone: BlobRemoval[] = []
  using _ = lab.store.onGone((removal) => void gone.push(removal))
  const damage = ({ digest }: BlobRef) =>
    rot(join(lab.directory, 'blob', digest.slice(0, 2), digest))
  lab.clock.step(4 * 60_000)
  await fetch(lab, root)
  const bytes = (await lab.store.peek(first.digest, first.size)) ?? assert.fail()
  damage(first)
  await lab.store.recheck(first.digest)
  assert.ok((gone[0]?.suspectPeriod?.untilWallMs ?? 0) >= lab.clock.wallMs())
  await assert.rejects(fetch(lab, root), { code: 'MESH0501' })

  await lab.store.put(bytes)
  await fetch(lab, root)
  damage(files.at(-1) ?? assert.fail())
  lab.clock.step(24 * HOUR_MS)
  await assert.rejects(fetch(lab, root), { code: 'MESH0501' })
})

test('complete trees: under random removals and a small limit, each known directory is complete', async () => {
  let drawCount = 0
  const draw = (): number => Number.parseInt(sha256(`${drawCount++}`).slice(0, 8), 16) / 2 ** 32
  const pick = <T>(all: readonly T[]): T => all[Math.floor(draw() * all.length)] ?? assert.fail()
  const stored = new Set<Digest>()
  const record = { sizeBytes: 1, usedAtMs: 0, checkedAtMs: 0, isSynced: true }
  const index = {
    find: (digest: Digest) => (stored.has(digest) ? record : undefined),
    set() {},
    settle: async () => undefined,
    stats: () => ({ count: 0, bytes: 0 }),
  }
  const accessClock = new LastAccessClock(new StepClock(), 0)
  const trees = new CompleteTrees({ index, accessClock, isBelieved: () => true }, 12_000)
  const entries = Array.from({ length: 60 }, (_, at) =>
    fileOf({ digest: sha256(`${at}`), size: 1 }),
  )
  const listings = new Map<Digest, Entry[]>()
  while (listings.size < 40) {
    const children = Array.from({ length: 3 }, () => pick(entries))
    const digest = sha256(encodeTree(listingOf(children)))
    listings.set(digest, children)
    entries.push({ kind: 'dir', digest, size: 1 })
  }
  const digestOf = (entry: Entry): Digest => ('digest' in entry ? entry.digest : assert.fail())
  const isComplete = (digest: Digest): boolean =>
    stored.has(digest) && (listings.get(digest) ?? []).map(digestOf).every(isComplete)
  const knownCounts: number[] = []
  for (let round = 0; round < 300; round++) {
    for (const entry of entries) if (draw() < 0.3) stored.add(digestOf(entry))
    const walked = new WalkedDirectories()
    walked.hasSkipped = true
    for (const [digest, children] of listings)
      walked.add({ digest, parent: undefined, bytes: 0 }, listingOf(children))
    await trees.learn(walked, { isUse: true })
    const lost = digestOf(pick(entries))
    trees.forget([lost])
    stored.delete(lost)
    const known = [...listings.keys()].filter((digest) => trees.find(digest) !== undefined)
    assert.ok(known.every(isComplete), `round ${round}`)
    knownCounts.push(known.length)
  }
  assert.ok(Math.max(...knownCounts) > 10 && Math.max(...knownCounts) < 22)
})
