/** What `mesh du` says about a full store. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { storageLines } from '../../../src/cli/views/storage-views.ts'
import { Storage, StorageClass, type DiskUsageView } from '../../../src/wire/blobs/storage.ts'

const MIB = 2 ** 20

function lastLineOf(space: Partial<DiskUsageView>): string {
  const storage = Storage.parse({
    v: 1,
    node: 'w1',
    directory: '/data/store',
    space: {
      state: 'full',
      usedBytes: 97 * MIB,
      reservedBytes: 0,
      freeableBytes: 2 * MIB,
      quotaBytes: 100 * MIB,
      freeBytes: 900 * MIB,
      floorBytes: 250 * MIB,
      ...space,
    },
    classes: Object.fromEntries(
      StorageClass.options.map((name) => [name, { count: 1, bytes: MIB }]),
    ),
  })
  return storageLines(storage, { colour: false, unicode: false }).at(-1) ?? ''
}

test('du: a full store names the limit that it has reached, and does not advise mesh gc', () => {
  const lines = [
    lastLineOf({}),
    lastLineOf({ freeBytes: 200 * MIB }),
    lastLineOf({ lowInodes: { free: 12, floor: 500 } }),
  ]
  assert.deepEqual(
    lines.map((line) => line.split(', remove pins')[0]),
    [
      '! full: pins and unfinished work take 95 MiB of the quota of 100 MiB, and this node takes no new jobs until they take less; raise the quota',
      '! full: this node takes no new jobs until 250 MiB are free on its disk; free disk space, lower store.free',
      '! full: this node takes no new jobs until 500 inodes are free on its disk, which has 12; delete other files there',
    ],
  )
})
