/** Tests when a remotely executed action's result in a named cache is still a cache hit. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { pino } from 'pino'
import {
  ExecutionResultCache,
  resultProvenanceOf,
} from '../../../src/gateway/cache/executed-results.ts'
import type { NamedCacheHandle } from '../../../src/gateway/cache/open-cache.ts'
import type { CacheValue } from '../../../src/wire/caches/cache-messages.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { derivation } from '../../scheduler/samples.ts'
import { RESULT } from '../../wire/samples.ts'
import { openStore } from '../reapi/real-store.ts'

test('a remotely executed action is a cache hit only if its signed result exists and a worker has the same host tools', async () => {
  await using here = await openStore()
  const entries = new Map<string, CacheValue>()
  let written = Promise.withResolvers<void>()
  const cache: NamedCacheHandle = {
    name: 'main',
    user: 'ci',
    mayWrite: true,
    valueBytesMax: 1_000,
    find: async (keys) => keys.map((key) => entries.get(key)),
    async put(values) {
      for (const [key, value] of values) entries.set(key, value)
      written.resolve()
    },
    count: () => undefined,
  }
  const origin = resultProvenanceOf(
    { derivation: derivation('a'), hasMovableImage: true, isAsciiOnly: false },
    { digest: sha256('out'), size: 77 },
  )
  const [jobKey = assert.fail()] = origin.jobs
  const hostFiles = sha256('gcc 12')
  const signed = new Map([[jobKey, [{ result: { ...RESULT, jobKey, hostFiles } }]]])
  let hosts: string[] = [hostFiles]
  const executed = new ExecutionResultCache({
    log: pino({ level: 'silent' }),
    store: here.store,
    resultsOf: async () => signed,
    hosts: async () => hosts,
  })
  await executed.add(cache, RESULT.action, { bytes: new Uint8Array(), refs: [], origin })
  await written.promise
  const isHit = async (reader = {}): Promise<boolean> =>
    (await executed.find(cache, RESULT.action, {
      isAsciiOnly: false,
      mayExecute: false,
      ...reader,
    })) !== undefined

  assert.equal(await isHit(), true)
  assert.equal(await isHit({ isAsciiOnly: true }), false)
  assert.equal(await isHit({ mayExecute: true }), false, 'Execute resolves the image again')
  hosts = [sha256('gcc 13')]
  assert.equal(await isHit(), false)
  hosts.push(hostFiles)
  assert.equal(await isHit(), true)

  const builder = { ...RESULT.builder, isolation: 'image' as const }
  signed.set(jobKey, [{ result: { ...RESULT, jobKey, hostFiles, builder, userland: null } }])
  assert.equal(await isHit(), true, 'no worker has reported a sandbox')
  hosts = ['mesh-sandbox-1', 'mesh-sandbox-2']
  assert.equal(await isHit(), false, "the result's sandbox is unknown")
  written = Promise.withResolvers<void>()
  await executed.add(cache, RESULT.action, { bytes: new Uint8Array(), refs: [], origin })
  await written.promise
  assert.equal(await isHit(), true)
  hosts = ['mesh-sandbox-2']
  assert.equal(await isHit(), false)
  hosts.push('mesh-sandbox-1')
  signed.clear()
  assert.equal(await isHit(), false)
})
