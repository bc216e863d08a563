/** Recursive creation of user-supplied directory paths. */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { makeDirectories } from '../../../src/io/fs/make-directories.ts'

test('directories: missing parents are created, existing ones are kept, and a file in the way fails', async () => {
  const base = mkdtempSync(join(tmpdir(), 'mesh-mkdir-'))
  try {
    await makeDirectories(join(base, 'a/b/c'), 0o700)
    await makeDirectories(join(base, 'a/b/c'), 0o755)
    assert.equal(statSync(join(base, 'a/b/c')).mode & 0o777, 0o700)
    writeFileSync(join(base, 'file'), '')
    await assert.rejects(makeDirectories(join(base, 'file')), { code: 'EEXIST' })
    await assert.rejects(makeDirectories(join(base, 'file/x')), { code: 'ENOTDIR' })
  } finally {
    rmSync(base, { recursive: true })
  }
})

test('directories: a path under /proc fails with ENOENT instead of looping', async () => {
  await assert.rejects(makeDirectories('/proc/mesh-no-such/x'), { code: 'ENOENT' })
})
