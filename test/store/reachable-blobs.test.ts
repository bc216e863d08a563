/** Tests listing the blobs that a set of entries refers to. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { listReachableBlobs } from '../../src/store/reachable-blobs.ts'
import { openMemoryBlobStore } from '../support/memory-blob-store.ts'
import { encodeTree } from '../../src/wire/core/tree.ts'

test('reachable-blobs: lists each blob once, even if a file has the same bytes as a tree', async () => {
  const store = openMemoryBlobStore()
  const inside = await store.put(Buffer.from('inside'))
  const file = { kind: 'file', ...inside, executable: false } as const
  const listing = await store.put(encodeTree(['a', 'b'].map((name) => ({ name, entry: file }))))
  const directory = { kind: 'dir', ...listing } as const
  assert.deepEqual(
    await listReachableBlobs(store, [{ ...file, ...listing }, directory, directory]),
    [listing, inside],
  )
  await store.delete(listing.digest)
  await assert.rejects(listReachableBlobs(store, [directory]), { code: 'MESH0501' })
})
