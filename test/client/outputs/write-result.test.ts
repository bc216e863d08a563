/** Where `mesh trace` and `mesh report` write what they made. */
import assert from 'node:assert/strict'
import { mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { writeFileOrStdout } from '../../../src/client/outputs/write-result.ts'
import { Workplace } from '../../cli/mesh-process.ts'
import { SILENT } from '../../cli/silent-output.ts'

test('write-result: parent directories are created, and an unwritable path gives MESH0209', async () => {
  using place = new Workplace()
  const write = (name: string) =>
    writeFileOrStdout({ cwd: place.directory, stdout: SILENT }, name, 'text')
  assert.deepEqual(await write('a/b/r.html'), {
    name: 'a/b/r.html',
    path: join(place.directory, 'a/b/r.html'),
  })
  assert.equal(readFileSync(join(place.directory, 'a/b/r.html'), 'utf8'), 'text')
  mkdirSync(join(place.directory, 'dir'))
  for (const name of ['a/b/r.html/x', 'dir', '/proc/none/x'])
    await assert.rejects(write(name), { code: 'MESH0209' }, name)
})
