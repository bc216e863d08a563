/** Directories that builds share: snapshots and kernels. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { RefCountedDirectoryCache } from '../../../src/worker/vm/ref-counted-directory-cache.ts'
import { directoryWith } from '../../support/directory-with.ts'

const { signal: never } = new AbortController()

test('ref-counted-directory-cache: each directory is created once, and the least recently used idle one is evicted', async () => {
  const top = directoryWith({})
  const shared = new RefCountedDirectoryCache<string>(top, 'd', 2)
  const made: string[] = []
  const take = (key: string) => shared.take(key, async () => `${key} ${made.push(key)}`, never)
  const [held, same] = await Promise.all([take('a'), take('a')])
  assert.equal(same.value, 'a 1')
  same[Symbol.dispose]()
  for (const key of ['b', 'c', 'a', 'c', 'b']) (await take(key))[Symbol.dispose]()
  assert.deepEqual(made, ['a', 'b', 'c', 'b'])
  await until('the removals', () => readdirSync(top).join() === 'd-1,d-4')
  held[Symbol.dispose]()
  await shared[Symbol.asyncDispose]()
  assert.deepEqual(readdirSync(top), [])
})

test('ref-counted-directory-cache: creation is aborted when its last waiter leaves, and failures are not cached', async () => {
  const top = directoryWith({})
  const shared = new RefCountedDirectoryCache<unknown>(top, 'd', 2)
  const begun = Promise.withResolvers<AbortSignal>()
  const slow = (_: string, signal: AbortSignal) => (begun.resolve(signal), once(signal, 'abort'))
  const [first, second] = [new AbortController(), new AbortController()]
  const [one, two] = [shared.take('a', slow, first.signal), shared.take('a', slow, second.signal)]
  const making = await begun.promise
  first.abort()
  await assert.rejects(one)
  assert(!making.aborted)
  second.abort()
  await assert.rejects(two)
  assert(making.aborted)
  await assert.rejects(
    shared.take('a', () => Promise.reject(new Error('full')), never),
    /full/,
  )
  ;(await shared.take('a', async () => undefined, never))[Symbol.dispose]()
  await until('the removals', () => readdirSync(top).join() === 'd-3')
})
