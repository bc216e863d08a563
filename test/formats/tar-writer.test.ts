/** Checks the written archives with the system's tar. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { buffer } from 'node:stream/consumers'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { tarOf } from '../../src/formats/tar-writer.ts'

test('tar-writer: tar unpacks files of all sizes, with long paths', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-tar-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const source = join(directory, 'source')
  writeFileSync(source, 'x'.repeat(100_000))
  const long = `${'folder/'.repeat(22)}${'n'.repeat(99)}`
  const archive = await buffer(
    tarOf([
      { path: 'empty', from: new Uint8Array(), isExecutable: false },
      { path: 'block', from: Buffer.alloc(512, 'b'), isExecutable: true },
      { path: long, from: source, isExecutable: false },
    ]),
  )
  execFileSync('tar', ['-x', '-C', directory], { input: archive })
  assert.equal(statSync(join(directory, 'empty')).size, 0)
  assert.equal(statSync(join(directory, 'block')).mode & 0o777, 0o755)
  assert.equal(readFileSync(join(directory, 'block'), 'utf8'), 'b'.repeat(512))
  assert.equal(readFileSync(join(directory, long), 'utf8'), 'x'.repeat(100_000))
})

test('tar-writer: a file that is missing, or longer than its size, fails the archive', async () => {
  for (const from of ['/no/such/file', '/proc/self/status'])
    await assert.rejects(buffer(tarOf([{ path: 'a', from, isExecutable: false }])))
})
