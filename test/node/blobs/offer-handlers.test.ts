/** How a store node answers a reader that cannot reach the holder of a blob. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createUploadHandlers } from '../../../src/node/blobs/offer-handlers.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'

test('forwarding: an upload that has begun gives the size, while the holder does not answer', async (t) => {
  const digest = sha256('large')
  const { onForward } = createUploadHandlers({
    fetcher: { fetchAll: () => assert.fail() },
    swarms: {
      onEntered(entered, callback) {
        queueMicrotask(() => callback({ digest: entered, size: 40_000_000, chunks: [] }))
        return new DisposableStack()
      },
    },
    sourcesOf: () => [],
    sizeAt: () => new Promise(() => undefined),
    announce: () => assert.fail(),
    onForwarded: () => assert.fail(),
  })
  assert.equal(await onForward?.([{ digest, size: 0 }], [], t.signal), 40_000_000)
})
