/** Lazy initialization that caches success and retries after failure. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lazyResource } from '../../src/base/lazy-resource.ts'

test('lazy-resource: concurrent calls share one initialization, a failure is retried, and a success is cached', async () => {
  let count = 0
  const { get, ifOpen } = lazyResource(async () => {
    count += 1
    if (count === 1) throw new Error('not now')
    return count
  })
  assert.equal(await ifOpen(), undefined)
  const failed = await Promise.allSettled([get(), get(), ifOpen()])
  assert.deepEqual(
    failed.map(({ status }) => status),
    ['rejected', 'rejected', 'fulfilled'],
  )
  assert.deepEqual([await get(), await get(), await ifOpen(), count], [2, 2, 2, 2])
})
