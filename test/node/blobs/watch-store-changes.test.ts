/** What a node announces after a start. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BackgroundTasks } from '../../../src/base/background-tasks.ts'
import { Announcer } from '../../../src/gossip/announcer.ts'
import { watchStoreChanges } from '../../../src/node/blobs/watch-store-changes.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { ANNOUNCE_BYTES_MIN } from '../../../src/wire/core/announcement.ts'
import type { BlobRef } from '../../../src/wire/core/digest.ts'
import { log, random, StepClock, temporaryDirectory } from '../../store/support.ts'

test('watch-store-changes: a start announces large blobs by their last use, without a scan', async (t) => {
  using directory = temporaryDirectory()
  const clock = new StepClock()
  await using store = await openFsBlobStore({ clock, log }, { directory: directory.path })
  const refs: BlobRef[] = []
  for (const more of [0, 1, -1]) {
    refs.unshift(await store.put(Buffer.alloc(ANNOUNCE_BYTES_MIN + more)))
    clock.step(1_000)
  }
  assert.deepEqual(await Array.fromAsync(store.newestFirst(2)), [refs.slice(0, 2)])
  using announcer = new Announcer({ clock, random, log, send: () => assert.fail() })
  const announced = Promise.withResolvers<unknown>()
  t.mock.method(announcer, 'addOld', announced.resolve)
  const list = t.mock.method(store, 'list')
  using _ = watchStoreChanges({
    clock,
    store,
    announcer,
    tasks: new BackgroundTasks({ clock, random, log }),
    chunks: { add() {}, async keep() {} },
    invalidateResults: () => assert.fail(),
  })
  assert.deepEqual(await announced.promise, refs.slice(1))
  assert.equal(list.mock.callCount(), 0)
})
