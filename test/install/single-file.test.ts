/** Tests building the single-file executable while the installation changes. */
import assert from 'node:assert/strict'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { test } from 'node:test'
import { UNBUNDLED_PACKAGES } from '../../src/install/installation.ts'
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
