/** The index of named caches on one node, and its convergence with others. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { LocalCacheSet } from '../../../src/store/caches/local-cache-set.ts'
import { isCacheEntryCleared, quotaCostOf } from '../../../src/store/caches/entry-rules.ts'
import { openEntryTable } from '../../../src/store/caches/entry-table.ts'
import { Replica } from '../../../src/store/caches/replica.ts'
import type { CatalogCache } from '../../../src/wire/caches/cache-catalog.ts'
import type { CacheEntry } from '../../../src/wire/caches/cache-messages.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { log, never, StepClock, temporaryDirectory } from '../support.ts'

const CACHE: CatalogCache = {
  id: 'aaaaaaaaaaaa',
  name: 'main',
  quotaBytes: 2 ** 30,
  ageMs: 60_000,
  cleared: [],
}
const START = new StepClock().wallMs()
const known = (cache = CACHE) => new Map([[cache.id, cache]])

function entry(key: string, value: string, more: Partial<CacheEntry> = {}): CacheEntry {
  const times = { writtenAtWallMs: START, usedAtWallMs: START }
  const blob = { digest: sha256(value), size: value.length }
  return {
    cache: CACHE.id,
    key: sha256(key),
    blob,
    writer: 'ann/local',
    version: 1,
    ...times,
    ...more,
  }
}

async function open(clock = new StepClock()) {
  const stack = new AsyncDisposableStack()
  const { path } = stack.use(temporaryDirectory())
  const table = stack.use(await openEntryTable({ clock, log }, { directory: path }))
  const has = (...keys: string[]) => keys.filter((key) => table.find(CACHE.id, sha256(key)))
  return { table, has, [Symbol.asyncDispose]: () => stack.disposeAsync() }
}

test('cache entries: replicas converge whatever the order of writes', async () => {
  const writes = fc.array(
    fc.record({
      key: fc.constantFrom('a', 'b', 'c'),
      value: fc.constantFrom('x', 'y', 'z'.repeat(5000)),
      writer: fc.constantFrom('ann', 'bob'),
      writtenAtWallMs: fc.integer({ min: START, max: START + 2 }),
      usedAtWallMs: fc.integer({ min: START, max: START + 2 }),
      isLeft: fc.boolean(),
    }),
    { maxLength: 20 },
  )
  const agree = fc.property(writes, async (all) => {
    await using left = await open()
    await using right = await open()
    for (const { key, value, isLeft, ...more } of all)
      await (isLeft ? left : right).table.merge([entry(key, value, more)], known())
    await left.table.merge((await right.table.changes(0, 100)).entries, known())
    await right.table.merge((await left.table.changes(0, 100)).entries, known())
    const [one, other] = await Promise.all(
      [left, right].map(async ({ table }) => ({
        entries: ['a', 'b', 'c'].map((key) => table.find(CACHE.id, sha256(key))),
        usage: table.usageOf(CACHE.id),
        writers: await table.writersOf(CACHE.id, 10),
      })),
    )
    assert.deepEqual(one, other)
    assert.equal(one?.usage.entries, new Set(all.map(({ key }) => key)).size)
    const { head } = left.table
    await left.table.merge((await right.table.changes(0, 100)).entries, known())
    assert.equal(left.table.head, head, 'an echo adds nothing to the log')
  })
  await fc.assert(agree, { numRuns: 20 })
})

test('cache entries: the change log is paginated, and restarts from the beginning for a cursor past its end', async () => {
  await using here = await open()
  const { table } = here
  await table.merge(
    ['a', 'b', 'c'].map((key) => entry(key, key)),
    known(),
  )
  const first = await table.changes(0, 2)
  const second = await table.changes(first.upTo, 2)
  assert.deepEqual(
    [first.entries.length, first.hasMore, second.entries, second.hasMore],
    [2, true, [entry('c', 'c')], false],
  )
  assert.equal((await table.changes(table.head + 1, 10)).entries.length, 3)
})

test('cache entries: trimming evicts by last use and age, and frees only unreferenced values', async () => {
  const clock = new StepClock()
  await using here = await open(clock)
  const { table, has } = here
  const used = (afterMs: number) => ({ usedAtWallMs: START + afterMs })
  await table.merge(
    [
      entry('a', 'shared'),
      entry('b', 'own', used(1)),
      entry('c', 'shared', used(2)),
      entry('d', 'd', used(3)),
    ],
    known(),
  )
  await table.merge([entry('a', 'shared', used(30_000))], known())
  await table.trim({ ...CACHE, quotaBytes: 3.5 * 4096 })
  assert.deepEqual(has('a', 'b', 'c', 'd'), ['a', 'c', 'd'])
  clock.step(70_000)
  await table.trim(CACHE)
  assert.deepEqual(has('a', 'b', 'c', 'd'), ['a'])
  assert.deepEqual(await table.unusedValues(undefined, 10), [sha256('own'), sha256('d')].toSorted())
})

test("cache entries: a stale replica cannot bring back a user's entries after they were cleared", async () => {
  await using here = await open()
  const { table, has } = here
  const before = [entry('a', 'bad'), entry('b', 'good', { writer: 'anna/local' })]
  await table.merge(before, known())
  const cleared = { ...CACHE, cleared: [{ writer: 'ann', version: 2 }] }
  await table.removeWhere(cleared.id, (one) => isCacheEntryCleared(one, cleared), never)
  await table.merge([...before, entry('c', 'later', { version: 2 })], known(cleared))
  assert.deepEqual(has('a', 'b', 'c'), ['b', 'c'])
})

test('cache entries: the action cache grows with the store, at the root and on other replicas', () => {
  const catalog = { root: 'root', byId: new Map(), nodes: new Map() }
  for (const selfId of ['root', 'keeper']) {
    const quotaWith = (capacityBytes: number) =>
      new LocalCacheSet(() => catalog, { selfId, isRoot: selfId === 'root', capacityBytes }).root
        ?.results.quotaBytes
    assert.equal(quotaWith(2 ** 30), 1_000_000 * quotaCostOf(0))
    assert.equal(quotaWith(2 ** 40), 2 ** 24 * quotaCostOf(0))
  }
})

test('cache entries: a large cache that has just passed its quota evicts one batch', async () => {
  await using replica = await open()
  const { table } = replica
  const large = entry('large', '', {
    blob: { digest: sha256(''), size: 2 ** 30 },
    usedAtWallMs: START + 1,
  })
  await table.merge(
    [...Array.from({ length: 600 }, (_, at) => entry(`${at}`, 'x')), large],
    known(),
  )
  await table.trim({ ...CACHE, quotaBytes: table.usageOf(CACHE.id).bytes - 1 })
  assert.equal(table.usageOf(CACHE.id).entries, 601 - 250)
})

test('cache entries: a lookup sees each write and removal of an entry that was found before', async () => {
  await using lab = await open()
  const { table } = lab
  for (const [at, value] of ['old', 'new'].entries()) {
    await table.merge([entry('a', value, { writtenAtWallMs: START + at })], known())
    for (let time = 0; time < 2; time++)
      assert.equal(table.find(CACHE.id, sha256('a'))?.blob.digest, sha256(value))
  }
  await table.removeWhere(CACHE.id, () => true, never)
  assert.deepEqual(lab.has('a'), [])
})

test('cache entries: under load, a use is written only if the last one is a minute old', async () => {
  const clock = new StepClock()
  await using lab = await open(clock)
  const { table } = lab
  const cache = { ...CACHE, ageMs: 3_600_000 }
  const keys = Array.from({ length: 1_100 }, (_, at) => `${at}`)
  await table.merge(
    keys.map((key) => entry(key, 'x')),
    known(cache),
  )
  const writtenAfter = async (ms: number): Promise<number> => {
    clock.step(ms)
    {
      await using replica = new Replica({ clock, table, cacheSet: { held: known(cache) } })
      for (const key of keys) assert(replica.use(cache, sha256(key)))
    }
    const usedAt = (key: string) => table.find(cache.id, sha256(key))?.usedAtWallMs
    return keys.filter((key) => usedAt(key) === clock.wallMs()).length
  }
  assert.equal(await writtenAfter(1_000), 1_000)
  assert.equal(await writtenAfter(60_000), 1_100)
})
