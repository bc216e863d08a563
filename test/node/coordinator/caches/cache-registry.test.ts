/** The root's stored state of named caches. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemClock } from '../../../../src/base/clock.ts'
import { CacheRegistry } from '../../../../src/node/coordinator/caches/cache-registry.ts'

test('caches: a newer catalog that several nodes report is superseded once', async () => {
  const registry = new CacheRegistry(
    { clock: { ...systemClock(), wallMs: () => 1000 } },
    {
      where: 'memory',
      read: () => undefined,
      write: () => Promise.resolve(),
    },
  )
  const versions: number[] = []
  registry.onChange(() => versions.push(registry.state.version))
  await Promise.all([1, 2, 3].map(() => registry.supersede(5000)))
  assert.deepEqual(versions, [5001])
})
