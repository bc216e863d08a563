/** Tests the calculation of free disk space. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { glob } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { diskSpaceOfStatfs } from '../../src/io/fs/disk-space.ts'

test('disk: block counts are multiplied by the fragment size, not the transfer size', () => {
  // Values as on virtiofs: a transfer size of 1 MiB, and 25 free blocks of 4 KiB.
  const counts = { blocks: 100, bavail: 25, bsize: 1024 * 1024 }
  assert.deepEqual(diskSpaceOfStatfs({ ...counts, frsize: 4096 }), {
    totalBytes: 409_600,
    freeBytes: 102_400,
  })
  assert.equal(diskSpaceOfStatfs({ ...counts, frsize: 0 }).freeBytes, 25 * 1024 * 1024)
})

test('disk: only disk-space.ts calls statfs', async () => {
  const source = join(import.meta.dirname, '../../src')
  const askers: string[] = []
  for await (const name of glob('**/*.ts', { cwd: source }))
    if (/\bstatfs(?:Sync)?\(/.test(readFileSync(join(source, name), 'utf8'))) askers.push(name)
  assert.deepEqual(askers, ['io/fs/disk-space.ts'])
})
