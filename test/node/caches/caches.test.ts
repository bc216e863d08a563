/** Named caches on nodes whose store is small or whose clock jumps. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { CacheClient, order, untilCache, untilReplicas } from '../../e2e/caches/cache-client.ts'
import { startNode } from '../nodes-here.ts'

const MIB = 1024 ** 2

test('caches: eviction frees disk space at once, and a store that is too small is reported', async (t) => {
  const root = { file: (await startNode(t, 'root', { flags: ['--quota', '64M'] })).ready }
  await order(root, 'caches/main', { quotaBytes: 8 * MIB })
  const client = new CacheClient(root.file.http)
  const value = randomBytes(2 * MIB)
  const put = (at: number): Promise<number> => client.put(`k${at}`, value.subarray(at))
  for (let at = 0; at < 70; at++) assert.equal(await put(at), 200, `write ${at}`)
  assert((await client.send('GET', 'k68')).body.equals(value.subarray(68)))
  await order(root, 'caches/main/set', { quotaBytes: 1024 * MIB })
  for (let at = 70; at < 105; at++) assert.equal(await put(at), 200, `write ${at}`)
  await untilCache(root, 'the warning', ({ problems }) =>
    /has too little space for all values/.test(problems.join()),
  )
})

test('caches: a keeper recovers all entries after its clock was temporarily ahead', async (t) => {
  const root = { file: (await startNode(t, 'root')).ready }
  const system = systemClock()
  let aheadMs = 0
  const clock: Clock = { ...system, wallMs: () => system.wallMs() + aheadMs }
  const flags = ['--parent', root.file.listen[0] ?? '']
  const b = await startNode(t, 'b', { roles: 'store', clock, flags })
  await order(root, 'caches/main', {})
  await order(root, 'caches/brief', { ageMs: 600_000 })
  await untilReplicas(root, 'b', 'root')
  const untilAtB = (cache: string, count: number) =>
    untilCache(
      root,
      `${count} entries of ${cache} at b`,
      ({ nodes }) => nodes.some(({ name, entries }) => name === 'b' && entries === count),
      cache,
    )
  for (const cache of ['main', 'brief'])
    await new CacheClient(root.file.http, { cache }).put('k', cache)
  await untilAtB('brief', 1)
  // Each change of the catalog starts a sweep.
  aheadMs = 40 * 24 * 3600_000
  await order(root, 'caches/main/set', {})
  await untilAtB('brief', 0)
  await untilAtB('main', 1)
  aheadMs = 0
  await order(root, 'caches/main/set', {})
  // A write ends the call in which b waits for changes.
  await new CacheClient(root.file.http).put('other', 'v')
  for (const cache of ['main', 'brief'])
    assert.equal(await new CacheClient(b.ready.http, { cache }).untilHit('k'), cache)
})
