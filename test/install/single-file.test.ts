/** Tests building the single-file executable. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { test } from 'node:test'
import { installationFiles, UNBUNDLED_PACKAGES } from '../../src/install/installation.ts'
import { packSelfExtractingFile } from '../../src/install/single-file.ts'
import { temporaryDirectory } from '../store/support.ts'

test('single file: a source file that disappears fails the stream without crashing the process', async () => {
  using root = temporaryDirectory()
  for (const directory of ['.', ...UNBUNDLED_PACKAGES.map((name) => `node_modules/${name}`)]) {
    mkdirSync(join(root.path, directory), { recursive: true })
    writeFileSync(join(root.path, directory, 'package.json'), '{}')
  }
  const node = join(root.path, 'node')
  writeFileSync(node, 'a program')
  const file = await packSelfExtractingFile(root.path, { arch: 'x64', version: '1', node })
  rmSync(node)
  await assert.rejects(buffer(file), { code: 'ENOENT' })
})

test('single file: it has the LevelDB addon that Alpine selects', async () => {
  const root = join(import.meta.dirname, '../..')
  const script = "require('node-gyp-build').path('node_modules/classic-level')"
  const env = { LIBC: 'musl', npm_config_arch: 'x64' }
  const selected = execFileSync(process.execPath, ['-p', script], {
    cwd: root,
    env,
    encoding: 'utf8',
  }).trim()
  assert.match(selected, /musl/)
  const files = await installationFiles(root, { arch: 'x64', node: process.execPath })
  assert(files.some(({ path }) => selected.endsWith(`/${path}`)))
})
