/** Which files of a directory `include` and `exclude` choose. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { ingestPath } from '../../../src/cli/graph-file/ingest-plan.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { Workplace } from '../mesh-process.ts'

const FILES = ['a.c', 'build/a.o', 'lib/build/b.o', 'tools/build']

for (const [filter, taken] of [
  [{ exclude: ['build'] }, ['a.c', 'lib/', 'tools/']],
  [{ exclude: ['build/'] }, ['a.c', 'lib/', 'tools/build']],
  [{ exclude: ['/build'] }, ['a.c', 'lib/build/b.o', 'tools/build']],
  [{ exclude: ['./build/'] }, ['a.c', 'lib/build/b.o', 'tools/build']],
  [{ include: ['build/'] }, ['build/a.o', 'lib/build/b.o']],
  [{ include: ['./*.c', '/lib/'] }, ['a.c', 'lib/build/b.o']],
  [{ include: ['**'], exclude: ['build/'] }, ['a.c', 'tools/build']],
] as const)
  test(`path-globs: the filter ${JSON.stringify(filter)} selects the expected files`, async () => {
    using place = new Workplace()
    for (const path of FILES) place.write(join('all', path), '')
    for (const path of taken) place.write(join('taken', path.replace(/\/$/, '/none')), '')
    assert.deepEqual(
      await ingestPath(new Upload(), place.directory, 'all', filter),
      await ingestPath(new Upload(), place.directory, 'taken', { exclude: ['none'] }),
    )
  })

test('path-globs: include is refused for a file', async () => {
  using place = new Workplace()
  place.write('a.c', '')
  await assert.rejects(ingestPath(new Upload(), place.directory, 'a.c', { include: ['*.c'] }), {
    code: 'MESH0203',
  })
})

test('path-globs: exclude leaves hidden files out, and include takes none by a wildcard', async () => {
  using place = new Workplace()
  for (const path of ['.env', '.prod.env', '.certs/server.pem', 'private/.netrc', 'a.c', '.b.c'])
    place.write(join('all', path), '')
  for (const path of ['a.c', '.b.c', '.certs/none', 'private/none'])
    place.write(join('taken', path), '')
  const ingest = (path: string, filter: Parameters<typeof ingestPath>[3]) =>
    ingestPath(new Upload(), place.directory, path, filter)
  const exclude = ['*.env', '**/*.pem', 'private/**']
  assert.deepEqual(await ingest('all', { exclude }), await ingest('taken', { exclude: ['none'] }))
  assert.deepEqual(
    await ingest('all', { include: ['*', '.*'], exclude }),
    await ingest('taken', { include: ['a.c', '.b.c'] }),
  )
  assert.deepEqual(
    await ingest('all', { include: ['*'] }),
    await ingest('all', { include: ['a.c', 'server.pem'] }),
  )
})
