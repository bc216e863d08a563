/** What a hand-over counts as a copy, and what it reports when it cannot know. */
import assert from 'node:assert/strict'
import { readFileSync, rmSync } from 'node:fs'
import { test } from 'node:test'
import { readCheckpoint } from '../../../src/store/fs/layout.ts'
import { encodeTree } from '../../../src/wire/core/tree.ts'
import { refOf } from '../../contract/blob-store.ts'
import { blobPathAt, rotAt } from '../../support/rot.ts'
import { openTwoStores } from './two-stores.ts'

const [ONE, TWO] = [Buffer.from('first blob'), Buffer.from('second blob')]
const COPYING = { handsOver: true }
const FINISHED = /hand-over finished/

test('hand-over: a pin whose other copy is damaged is at risk until the copy is replaced', async (t) => {
  const { a, b, check } = await openTwoStores(t)
  for (const { store } of [a, b])
    store.pins.add({ ...(await store.put(ONE)), kind: 'file', label: '', atWall: '' })
  assert((await check()).isSafe)
  rotAt(b, ONE)
  const { isSafe, blobs, pins } = await check()
  assert.deepEqual([isSafe, blobs, pins.length], [false, 1, 1])
  assert((await check(COPYING)).isSafe)
  assert.deepEqual(readFileSync(blobPathAt(b, ONE)), ONE)
})

test('hand-over: a stop replaces a copy whose file was deleted', async (t) => {
  const { a, b, leave } = await openTwoStores(t)
  for (const { store } of [a, b]) await store.put(ONE)
  rmSync(blobPathAt(b, ONE))
  assert.match(await leave(), FINISHED)
  assert.deepEqual(readFileSync(blobPathAt(b, ONE)), ONE)
})

test('hand-over: a confirmed copy is synced, and keeps its place in the order of eviction', async (t) => {
  const { clock, a, b, check } = await openTwoStores(t)
  for (const { store } of [a, b]) await store.put(ONE)
  clock.step(1_000)
  assert((await check()).isSafe)
  assert.equal(readCheckpoint(`${b.directory}/store`).atWallMs, clock.wallMs())
  await b.store.put(TWO)
  clock.step(2 * 3600_000)
  assert((await check()).isSafe)
  await b.store.collect({ freeBytes: Infinity })
  assert.deepEqual(
    [ONE, TWO].map((bytes) => b.store.isListed(refOf(bytes).digest)),
    [false, false],
  )
})

test('hand-over: a successor that evicts one copy to take the next is not enough', async (t) => {
  const { a, b, network, check } = await openTwoStores(t)
  for (const bytes of [ONE, TWO]) await a.store.put(bytes)
  await b.store.put(ONE)
  const { copy } = network
  network.copy = async (entries) => {
    for await (const { digest } of b.store.list()) await b.store.delete(digest)
    await copy(entries)
  }
  const { isSafe, problems } = await check(COPYING)
  assert.equal(isSafe, false)
  assert.match(problems.join(), /copied twice/)
})

test('hand-over: absent blobs are copied first, and a deadline during the verification is reported', async (t) => {
  const { a, b, network, leave } = await openTwoStores(t)
  await a.store.put(ONE)
  const deadline = new AbortController()
  const { offer } = network
  network.offer = (offered) => {
    if (offered.proof?.isIndexOnly === true) return offer(offered)
    deadline.abort()
    return new Promise(() => undefined)
  }
  assert.match(await leave(deadline.signal), /the time ran out.*not handed over/)
  assert.deepEqual(readFileSync(blobPathAt(b, ONE)), ONE)
})

test('hand-over: an answer from an index confirms no copy', async (t) => {
  const { a, b, network, check } = await openTwoStores(t)
  for (const { store } of [a, b]) await store.put(ONE)
  const { offer } = network
  network.offer = (offered) => offer({ ...offered, proof: { isIndexOnly: true } })
  assert.equal((await check()).isSafe, false)
})

test('hand-over: a successor whose disk hangs confirms nothing, and is given up', async (t) => {
  const { clock, a, b, check } = await openTwoStores(t)
  for (const { store } of [a, b]) await store.put(ONE)
  const verify = t.mock.method(b.store, 'verify', () => new Promise(() => undefined))
  const { isSafe, problems } = await clock.run(check(), 3_000)
  assert.deepEqual([isSafe, problems], [false, ['b: it was busy with one offer for 10 min']])
  assert.equal(verify.mock.callCount(), 1)
})

test('hand-over: a worker waits for the root, and is not finished without it', async (t) => {
  const { clock, a, b, plan, network, leave } = await openTwoStores(t, 'worker')
  plan.outputs.push({ ...(await a.store.put(ONE)), kind: 'file' })
  network.plan = () => assert.fail('it is offline')
  assert.match(await leave(), /1 blob.*the root was not reached.*not handed over/)
  let count = 0
  network.plan = () => (++count < 3 ? assert.fail('it is offline') : plan)
  assert(clock.nowMs() >= 10_000)
  assert.match(await leave(), FINISHED)
  assert.deepEqual(readFileSync(blobPathAt(b, ONE)), ONE)
})

test('hand-over: the blobs of an incomplete tree count', async (t) => {
  const { a, plan, check } = await openTwoStores(t, 'worker')
  const tree = encodeTree([
    { name: 'absent', entry: { kind: 'dir', ...refOf(TWO) } },
    { name: 'file', entry: { kind: 'file', executable: false, ...(await a.store.put(ONE)) } },
  ])
  plan.outputs.push({ ...(await a.store.put(tree)), kind: 'dir' })
  assert.equal((await check()).blobs, 2)
})

test('hand-over: a pass that fails is reported, not the pass before it', async (t) => {
  const { a, leave } = await openTwoStores(t)
  assert.match(await leave(), FINISHED)
  t.mock.method(a.store, 'list', () => assert.fail('the index cannot be read'))
  assert.match(await leave(), /the index cannot be read.*not handed over/)
})

for (const stats of [
  { count: 10_000_000, bytes: 10_000_000 },
  { count: 100, bytes: 2 ** 40 },
])
  test(`hand-over: with ${stats.bytes} bytes in ${stats.count} blobs, a stop offers only needed and new ones`, async (t) => {
    const { clock, a, b, plan, leave } = await openTwoStores(t)
    const put = async (text: string) =>
      ({ ...(await a.store.put(Buffer.from(text))), kind: 'file' }) as const
    await put('old')
    a.store.pins.add({ ...(await put('pin')), label: '', atWall: '' })
    plan.images.push({ ...(await put('image')), name: 'base' })
    plan.sources.push(await put('source'))
    plan.outputs.push(await put('output'))
    clock.step(2 * 3600_000)
    await put('new')
    t.mock.method(a.store, 'stats', () => stats)
    const work = [t.mock.method(a.store, 'list').mock, t.mock.method(b.store, 'verify').mock]
    assert.match(await leave(), /"level":30.*"copiedBlobs":5.*needed and new data was handed over/)
    assert.deepEqual(
      work.map((mock) => mock.callCount()),
      [0, 0],
    )
    assert(!b.store.isListed(refOf(Buffer.from('old')).digest))
    assert.equal(b.store.pins.list().length, 1)
  })

test('hand-over: `nodes check` and the stop of an ephemeral node include every blob of a large store', async (t) => {
  for (const isEphemeral of [false, true]) {
    const { clock, a, b, check, leave } = await openTwoStores(t, 'store', { isEphemeral })
    await a.store.put(ONE)
    clock.step(2 * 3600_000)
    t.mock.method(a.store, 'stats', () => ({ count: 10_000_000, bytes: 2 ** 40 }))
    if (isEphemeral) assert.match(await leave(), FINISHED)
    else assert((await check(COPYING)).isSafe)
    assert.deepEqual(readFileSync(blobPathAt(b, ONE)), ONE)
  }
})

test('hand-over: a long check reports its progress', async (t) => {
  const { clock, a, plan, network } = await openTwoStores(t)
  plan.outputs.push({ ...(await a.store.put(ONE)), kind: 'file' })
  await a.store.put(TWO)
  const { offer } = network
  const stalled = Promise.withResolvers<void>()
  network.offer = (offered) => {
    if (offered.blobs?.[0]?.digest !== refOf(TWO).digest) return offer(offered)
    stalled.resolve()
    return new Promise(() => undefined)
  }
  const answer = a.handOver.answer({ kind: 'check', handsOver: false })
  await stalled.promise
  assert.deepEqual(await clock.run(answer, 1_000), {
    progress: { phase: 'verifying', blobs: 1, storedBlobs: 2 },
  })
})

test('hand-over: a check marks no blob of a tree as used, on either node', async (t) => {
  const { clock, a, b, check } = await openTwoStores(t)
  for (const { store } of [a, b]) {
    const entry = { kind: 'file', executable: false, ...(await store.put(ONE)) } as const
    const tree = await store.put(encodeTree([{ name: 'file', entry }]))
    store.pins.add({ ...tree, kind: 'dir', label: '', atWall: '' })
  }
  const uses = () => Promise.all([a, b].map(({ store }) => Array.fromAsync(store.list())))
  const before = await uses()
  clock.step(2 * 3600_000)
  assert((await check(COPYING)).isSafe)
  assert.deepEqual(await uses(), before)
})

test('hand-over: a pin is lone again once its successor relies on this node, or has lost it', async (t) => {
  const { a, b, check } = await openTwoStores(t)
  const lone = async (handsOver = false) =>
    (await a.handOver.answer({ kind: 'pins', handsOver })).lonePins?.count
  const blob = await a.store.put(Buffer.from('release'))
  const pin = { ...blob, kind: 'file', label: '', atWall: '2027-01-01T00:00:00.000Z' } as const
  a.store.pins.add(pin)
  assert.deepEqual([await lone(), await lone(true), b.store.pins.count], [1, 0, 1])

  await a.handOver.answer({ kind: 'offer', from: b.record, offer: { takes: false, pin } })
  assert.equal(await lone(), 1)
  await check()
  assert.equal(await lone(), 0)

  b.store.pins.remove(pin.digest)
  await check()
  assert.equal(await lone(), 1)
})
