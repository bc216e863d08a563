/** When a download asks a store node to pass the bytes on. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { pino } from 'pino'
import { systemRandom } from '../../../src/base/random.ts'
import { StoreRelay } from '../../../src/node/blobs/store-relay.ts'
import { lazySource } from '../../../src/store/cas/lazy-source.ts'
import { SourceHealth } from '../../../src/store/fetch/source-health.ts'
import type { PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import type { BlobLocations } from '../../../src/wire/work/work-messages.ts'

for (const [title, reason, byteCount, isBlocked, isUsed] of [
  ['a slow holder needs no detour', 'slow', 0, false, false],
  ['a holder that stalled after some bytes needs no detour', 'stalled', 100, false, false],
  ['a holder that has only failed needs a detour', 'failed', 0, false, true],
  ['a holder whose route is now blocked needs a detour', 'slow', 100, true, true],
] as const)
  test(`store relay: ${title}`, async (t) => {
    const health = new SourceHealth({ random: systemRandom() })
    const holder = {
      ...lazySource('laptop', () => assert.fail()),
      isBlocked: async () => isBlocked,
    }
    health.noteBytes(holder, byteCount, undefined)
    health.note(holder, reason, 0)
    using relay = new StoreRelay(
      {
        health,
        log: pino({ level: 'silent' }),
        index: { recentStores: async () => [], locate: async () => ({ peers: [], providers: [] }) },
        peers: {
          of: () => [],
          recordsOf: () => [],
          linkTo: () => assert.fail(),
          attribute: () => undefined,
        },
      },
      { entries: [], signal: t.signal },
    )
    await relay.find([holder])
    assert.equal(relay.isUsed, isUsed)
  })

test('store relay: a missed query is repeated for as long as the copy runs', async (t) => {
  const store: PeerRecord = { name: 'store', peerId: 'store', roles: [], addresses: [], http: null }
  const laptop = { ...store, name: 'laptop', peerId: 'laptop' }
  const copy = Promise.withResolvers<BlobLocations>()
  using relay = new StoreRelay(
    {
      health: new SourceHealth({ random: systemRandom() }),
      log: pino({ level: 'silent' }),
      index: { recentStores: async () => [store], locate: () => copy.promise },
      peers: {
        of: (peers) => peers.map(({ name }) => lazySource(name, () => assert.fail())),
        recordsOf: () => [laptop],
        linkTo: () => assert.fail(),
        attribute: () => undefined,
      },
    },
    { entries: [], signal: t.signal },
  )
  const holder = { ...lazySource('laptop', () => assert.fail()), isBlocked: async () => true }
  await relay.find([holder])

  const asked: string[] = []
  const answer = await relay.askWhileCopying(async ({ name }) =>
    asked.push(name) < 3 ? undefined : 42,
  )
  assert.equal(answer, 42)
  assert.deepEqual(asked, Array(3).fill('laptop (through store)'))

  const late = await relay.askWhileCopying(async () => {
    copy.resolve({ peers: [store], providers: [] })
    await relay.use([holder])
    return undefined
  })
  assert.equal(late, undefined)
})
