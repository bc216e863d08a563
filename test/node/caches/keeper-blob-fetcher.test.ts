/** A keeper's copies of outputs, in a store with a quota. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  KeeperBlobFetcher,
  type WantedOutput,
} from '../../../src/node/caches/keeper-blob-fetcher.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { retainedToBlobEntry, isBlobEntry } from '../../../src/store/incomplete-entries.ts'
import { sha256, type Digest } from '../../../src/wire/core/digest.ts'
import { bytesOf } from '../../contract/blob-store.ts'
import { peerOf } from '../../scheduler/samples.ts'
import { log, never, StepClock, temporaryDirectory } from '../../store/support.ts'
import { replicatorOn } from '../../support/replicator.ts'

test('keeper-blob-fetcher: replicated outputs never fill the store, and only recently used ones evict idle blobs', async () => {
  using directory = temporaryDirectory()
  const clock = new StepClock()
  await using store = await openFsBlobStore(
    { clock, log },
    { directory: directory.path, floorBytes: 0, quotaBytes: 1_000_000 },
  )
  using replicator = replicatorOn(clock)
  const builder = { peerId: peerOf('w'), name: 'w', roles: [], addresses: [], http: null }
  const atBuilder = new Map<Digest, Uint8Array>()
  const build = (): WantedOutput => {
    const bytes = bytesOf(100_000, atBuilder.size)
    atBuilder.set(sha256(bytes), bytes)
    const entry = retainedToBlobEntry({ kind: 'file', digest: sha256(bytes), size: bytes.length })
    return { entry, builder: builder.peerId, usedAtWallMs: clock.wallMs() }
  }
  const blobFetcher = new KeeperBlobFetcher({
    ...{ clock, store, replicator },
    peers: { gather: async () => 0 },
    blobs: {
      // After a fail-over the root's index is empty.
      index: {
        locate: async () => ({ peers: [], providers: [] }),
        recordsOf: async () => [builder],
      },
      async obtain(entries) {
        for (const ref of entries.filter(isBlobEntry))
          await store.put(atBuilder.get(ref.digest) ?? new Uint8Array(), ref)
        return { local: 0, peer: 0, mirror: 0 }
      },
    },
  })
  const fetch = (outputs: WantedOutput[], kind: 'new' | 'retry' | 'audit') =>
    blobFetcher.fetchOutputs(outputs, { kind, failedForMs: 0 }, never)
  const copied = (): number | undefined => replicator.counts.get('output')?.copied

  const old = Array.from({ length: 12 }, build)
  const { waiting, problem = '' } = await fetch(old, 'new')
  assert.deepEqual([waiting, copied(), store.space().state], [4, 8, 'ok'])
  assert.match(problem, /no space for more copies/)

  for (let minute = 0; minute < 120; minute++) clock.step(60_000)
  assert.deepEqual([(await fetch(old, 'retry')).waiting, copied()], [4, 8])
  assert.deepEqual([(await fetch([build(), build()], 'new')).waiting, copied()], [0, 10])
  await fetch(old, 'audit')
  assert.deepEqual([copied(), store.stats().count], [10, 8])
})
