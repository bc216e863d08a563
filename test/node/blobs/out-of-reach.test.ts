/** Whose blobs a store node is asked to get. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { pino } from 'pino'
import { isOutOfReach } from '../../../src/node/blobs/out-of-reach.ts'
import { StoreRelay } from '../../../src/node/blobs/store-relay.ts'
import type { BlobSource } from '../../../src/store/blob-source.ts'
import { SourceHealth } from '../../../src/store/fetch/source-health.ts'
import { sha256 } from '../../../src/wire/digest.ts'
import type { PeerRecord } from '../../../src/wire/peer-record.ts'
import { never, random, StepClock } from '../../store/support.ts'

test('a peer is out of reach when it never gave anything, at once when it failed before', async () => {
  const clock = new StepClock()
  const health = new SourceHealth({ random })
  const ask = (...sources: readonly BlobSource[]): Promise<boolean> =>
    clock.run(isOutOfReach({ clock, health }, sources, never), 100)
  const source = (name: string): BlobSource => ({
    name,
    kind: 'peer',
    fetch: async () => undefined,
  })
  const [http, linked] = [source('https://laptop'), source('laptop')]
  assert.equal(await ask(), false)
  assert.equal(await ask(http, linked), true)
  assert.equal(clock.nowMs(), 500, 'it gets some time')
  health.note(http, 'failed', clock.nowMs())
  health.noteBytes(linked, 1000, undefined)
  assert.equal(await ask(http, linked), false, 'one way works')
  health.note(linked, 'stalled', clock.nowMs())
  assert.equal(await ask(http, linked), true)
  assert.equal(clock.nowMs(), 500)
})

test('a store that this node cannot read from is left for another one that has the blob brought to it', async () => {
  const clock = new StepClock()
  const entry = { kind: 'file', digest: sha256('object'), size: 6, executable: false } as const
  const root: BlobSource = { name: 'root', kind: 'peer', fetch: async () => undefined }
  const named = (name: string): PeerRecord => ({
    ...{ peerId: name, name, roles: ['worker', 'store'], addresses: [], http: null },
  })
  const [holder, store] = [named('holder'), named('root')]
  const asked: (readonly string[])[] = []
  const askWith = (stores: readonly PeerRecord[]) =>
    new StoreRelay(
      {
        clock,
        log: pino({ level: 'silent' }),
        health: new SourceHealth({ random }),
        index: {
          locate: async ({ failed }) => {
            asked.push([...failed])
            const peers = stores.filter(({ peerId }) => !failed.includes(peerId)).slice(0, 1)
            return { peers, providers: [] }
          },
        },
        // The holder has no address for others.
        sourcesOf: (peers) => peers.flatMap(({ name }) => (name === 'root' ? [root] : [])),
        peerIdOf: () => undefined,
      },
      { entries: [entry], signal: never },
    )
  assert.deepEqual(await askWith([holder, store]).use([]), [root])
  assert.deepEqual(asked, [[], ['holder']])
  assert.deepEqual(await askWith([holder]).use([]), [])
})
