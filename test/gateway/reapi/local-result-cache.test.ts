/** When an entry of the node's memory cache of results is still valid. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { LocalResultCache } from '../../../src/gateway/reapi/local-result-cache.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { openStore } from './real-store.ts'

const MESH = { isAsciiOnly: false }
const ANN = { ...MESH, user: 'ann' }

test("reapi: a locally cached result is valid until the root's invalidation state changes or its blobs are lost", async () => {
  await using here = await openStore()
  const clock = new ManualClock()
  let machines: string | undefined = 'debian-12'
  const resultCache = new LocalResultCache({
    clock,
    store: here.store,
    cacheStamp: () =>
      machines === undefined ? Promise.reject(new Error('no root')) : Promise.resolve(machines),
  })
  const action = sha256('action')
  const bytes = Buffer.from('result')
  const ref = await here.store.put(Buffer.from('output'))
  resultCache.add(action, { bytes, refs: [ref] }, MESH)
  const isKnown = async (isAsciiOnly = false): Promise<boolean> => {
    clock.step(10_000)
    return (await resultCache.find(action, { ...ANN, isAsciiOnly })) !== undefined
  }
  assert.equal(await isKnown(), true)
  // A client that takes only ASCII misses.
  assert.equal(await isKnown(true), false)
  machines = 'debian-13'
  assert.equal(await isKnown(), false)
  machines = undefined
  assert.equal(await isKnown(), false)
  machines = 'debian-12'
  await here.store.delete(ref.digest)
  assert.equal(await isKnown(), false)
})

test('reapi: an uploaded result is visible only to its user, and the cache is bounded', async () => {
  await using here = await openStore()
  const resultCache = new LocalResultCache({
    clock: new ManualClock(),
    store: here.store,
    cacheStamp: () => Promise.resolve('debian-12'),
  })
  const first = sha256('first')
  resultCache.add(first, { bytes: Buffer.from('by ann'), refs: [] }, ANN)
  assert.equal(await resultCache.find(first, { ...ANN, user: 'bob' }), undefined)
  assert.equal(String((await resultCache.find(first, ANN))?.bytes), 'by ann')
  const big = { bytes: Buffer.alloc(40 * 1024 * 1024), refs: [] }
  resultCache.add(sha256('second'), big, MESH)
  assert.notEqual(await resultCache.find(first, ANN), undefined)
  resultCache.add(sha256('third'), big, MESH)
  assert.equal(await resultCache.find(first, ANN), undefined)
  assert.equal(await resultCache.find(sha256('second'), ANN), undefined)
  assert.notEqual(await resultCache.find(sha256('third'), ANN), undefined)
})

test("reapi: a result is cached locally without waiting for the root, but a hit waits for the root's invalidation state", async () => {
  await using here = await openStore()
  for (const isAnswered of [true, false]) {
    const { promise, resolve, reject } = Promise.withResolvers<string>()
    const resultCache = new LocalResultCache({
      clock: new ManualClock(),
      store: here.store,
      cacheStamp: () => promise,
    })
    resultCache.add(sha256('action'), { bytes: Buffer.from('result'), refs: [] }, MESH)
    const found = resultCache.find(sha256('action'), MESH)
    if (isAnswered) resolve('debian-12')
    else reject(new Error('no root'))
    assert.equal((await found) !== undefined, isAnswered)
  }
})
