/** How a store node takes uploads, and answers a reader that cannot reach the holder of a blob. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { systemClock } from '../../../src/base/clock.ts'
import { createUploadHandlers } from '../../../src/node/blobs/upload-handlers.ts'
import { BlobRetainers } from '../../../src/store/retention/retainers.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

test('forwarding: an upload that has begun gives the size, while the holder does not answer', async (t) => {
  const digest = sha256('large')
  const { onForward } = createUploadHandlers({
    fetcher: { fetchAll: () => assert.fail(), fetchTrees: () => assert.fail() },
    swarms: {
      onEntered(entered, callback) {
        queueMicrotask(() => callback({ digest: entered, size: 40_000_000, chunks: [] }))
        return new DisposableStack()
      },
    },
    retainers: { use: () => assert.fail() },
    sourcesOf: () => [],
    sizeAt: () => new Promise(() => undefined),
    announce: () => assert.fail(),
    onForwarded: () => assert.fail(),
  })
  assert.equal(await onForward?.([{ digest, size: 0 }], [], t.signal), 40_000_000)
})

test('uploads: a blob that a peer has handed over stays retained until the index knows it', async (t) => {
  const retainers = new BlobRetainers({ clock: systemClock(), onAdded: () => undefined })
  const known = Promise.withResolvers<void>()
  const { onOffer } = createUploadHandlers({
    fetcher: { fetchAll: t.mock.fn(), fetchTrees: () => assert.fail() },
    swarms: undefined,
    retainers,
    sourcesOf: () => [],
    sizeAt: () => assert.fail(),
    announce: () => known.promise,
    onForwarded: () => assert.fail(),
  })
  const digest = sha256('output')
  const source = { name: 'w1', kind: 'peer', fetch: () => assert.fail() } as const
  await onOffer?.([{ digest, size: 6 }], source, t.signal)
  assert.deepEqual([...retainers.entries()], [{ digest, kind: 'file' }])
  known.resolve()
  await nextTurn()
  assert.deepEqual([...retainers.entries()], [])
})
