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

test('keeper-blob-fetcher: a full keeper takes new outputs and replaces damaged ones, but does not restore evicted ones', async () => {
  using directory = temporaryDirectory()
  const clock = new StepClock()
  await using store = await openFsBlobStore(
    { clock, log },
    { directory: directory.path, floorBytes: 0, quotaBytes: 1000 * 1024 },
  )
  using replicator = replicatorOn(clock)
  const builder = { peerId: peerOf('w'), name: 'w', roles: [], addresses: [], http: null }
  const atBuilder = new Map<Digest, Uint8Array>()
  const build = (): WantedOutput => {
    const bytes = bytesOf(100 * 1024, atBuilder.size)
    atBuilder.set(sha256(bytes), bytes)
    const entry = retainedToBlobEntry({ kind: 'file', digest: sha256(bytes), size: bytes.length })
    return { entry, builder: builder.peerId, usedAtWallMs: clock.wallMs() }
  }
  const blobFetcher = new KeeperBlobFetcher({
    clock,
    store,
    replicator,
    peers: { gather: async () => 0 },
    blobs: {
      // After a fail-over the root's index is empty.
      index: {
        locate: async () => ({ peers: [], providers: [] }),
        recordsOf: async () => [builder],
      },
      async obtain(entries, { optional, signal }) {
        const refs = entries.filter(isBlobEntry)
        using allowance = optional && store.optionalShare.open()
        await allowance?.add(
          refs.reduce((sum, { size }) => sum + size, 0),
          signal,
        )
        for (const ref of refs) {
          clock.step(1)
          await store.put(atBuilder.get(ref.digest) ?? new Uint8Array(), ref)
        }
        return { local: 0, peer: 0, mirror: 0 }
      },
    },
  })
  const fetch = (outputs: WantedOutput[], kind: 'new' | 'retry' | 'audit') =>
    blobFetcher.fetchOutputs(outputs, { kind, failedForMs: 0 }, never)
  const copied = (): number | undefined => replicator.counts.get('output')?.copied

  const old = Array.from({ length: 12 }, build)
  assert.deepEqual([(await fetch(old, 'new')).waiting, copied()], [0, 12])
  const fresh = [build(), build()]
  assert.deepEqual([(await fetch(fresh, 'new')).waiting, copied()], [0, 14])
  using _ = await store.admitBuild(1)
  await fetch([...old, ...fresh], 'audit')
  assert.deepEqual([copied(), store.space().state], [14, 'ok'])

  const { digest } = old.at(-1)?.entry ?? assert.fail()
  assert(await store.delete(digest))
  blobFetcher.lacking.onGone([digest], { isDamaged: true })
  await fetch(old, 'audit')
  assert.deepEqual([copied(), store.isListed(digest)], [15, true])

  const bytes = bytesOf(952 * 1024)
  store.pins.add({ digest: sha256(bytes), size: bytes.length, kind: 'file', label: '', atWall: '' })
  await store.put(bytes)
  await store.usage()
  const { waiting, problem = '' } = await fetch([build()], 'new')
  assert.equal(waiting, 1)
  assert.match(problem, /no space for more copies/)
})
