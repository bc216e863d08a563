/** Tests decompressing binary cache archives with external programs. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { collectBytes } from '../../../src/io/async/collect-bytes.ts'
import { decompressArchive } from '../../../src/nix/archives/decompress-archive.ts'
import { lacks } from '../../support/needs.ts'
import { turnOver } from '../../store/support.ts'

test(
  "decompress-archive: a failing input stream rejects with its own error, not with the decompressor's @tools",
  { skip: lacks('xz') },
  async () => {
    const { stdout } = spawnSync('xz', ['-c'], { input: 'an archive' })
    const half = stdout.subarray(0, stdout.byteLength / 2)
    const lost = new MeshError('MESH0501', 'no node has the rest')
    async function* broken(): AsyncGenerator<Uint8Array> {
      yield half
      throw lost
    }
    await assert.rejects(collectBytes(decompressArchive(Readable.from(broken()), 'xz'), 100), lost)
    await assert.rejects(collectBytes(decompressArchive(Readable.from([half]), 'xz'), 100), {
      code: 'MESH0504',
      message: /^the archive cannot be read: xz says "xz: \(stdin\): .+"$/,
    })
  },
)

test('decompress-archive: a missing decompressor fails the read, even if reading starts late', async (t) => {
  const path = process.env['PATH']
  t.after(() => (process.env['PATH'] = path))
  process.env['PATH'] = '/nonexistent'
  const archive = decompressArchive(Readable.from(['packed']), 'lz4')
  await turnOver()
  await assert.rejects(collectBytes(archive, 100), {
    code: 'MESH0504',
    message: /lz4, which cannot be started here: install the package lz4$/,
  })
})

test('decompress-archive: a compression named like an Object.prototype property is rejected as unknown', () => {
  assert.throws(() => decompressArchive(Readable.from(['packed']), 'constructor'), {
    code: 'MESH0504',
  })
})
