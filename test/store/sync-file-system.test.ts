/** Where one sync may stand for those of many files. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { syncFileSystem } from '../../src/store/fs/sync-file-system.ts'

test('sync: an unknown file system or an error leaves the files to be synced one by one', async () => {
  assert.deepEqual(await Promise.all(['/proc', '/proc/missing'].map(syncFileSystem)), [
    false,
    false,
  ])
})
