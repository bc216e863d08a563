/** Free space: in the unit that the system counts it in. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { glob } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { spaceOf } from '../../src/io/fs/disk-space.ts'

test('disk: blocks are counted in fragments, whatever the size of transfers', () => {
  // As virtiofs tells it: transfers of 1 MiB, 25 blocks of 4 KiB.
  const counts = { blocks: 100, bavail: 25, bsize: 1024 * 1024 }
  assert.deepEqual(spaceOf({ ...counts, frsize: 4096 }), {
    totalBytes: 409_600,
    freeBytes: 102_400,
  })
  assert.equal(spaceOf({ ...counts, frsize: 0 }).freeBytes, 25 * 1024 * 1024)
})

test('disk: free space is asked for in one place', async () => {
  const source = join(import.meta.dirname, '../../src')
  const askers: string[] = []
  for await (const name of glob('**/*.ts', { cwd: source }))
    if (/\bstatfs(?:Sync)?\(/.test(readFileSync(join(source, name), 'utf8'))) askers.push(name)
  assert.deepEqual(askers, ['io/fs/disk-space.ts'])
})
