/** Packaged programs must start regardless of the state of their compile cache. */
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { globSync, mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { test } from 'node:test'
import { MESH, MESH_NODE } from '../../support/programs.ts'

test("the program starts even if Node's compile cache is corrupt", (t) => {
  const cache = mkdtempSync(join(tmpdir(), 'mesh-compiled-'))
  t.after(() => rmSync(cache, { recursive: true }))
  const version = (): string =>
    execFileSync(MESH_NODE, ['--version'], {
      env: { ...process.env, NODE_COMPILE_CACHE: cache },
      encoding: 'utf8',
    })
  const expected = version()
  const [directory = ''] = readdirSync(cache)
  for (const left of [Buffer.alloc(0), Buffer.alloc(64 * 1024)]) {
    writeFileSync(join(cache, directory, 'mesh-node'), left)
    assert.equal(version(), expected)
  }
})

test('a command writes its compile cache once, after its first success', (t) => {
  const cache = mkdtempSync(join(tmpdir(), 'mesh-compiled-'))
  t.after(() => rmSync(cache, { recursive: true }))
  const env = { ...process.env, NODE_COMPILE_CACHE: cache, MESH_WARM: '0' }
  const mesh = (...args: string[]): number | null => spawnSync(MESH, args, { env }).status
  const kept = (): string[] => globSync(`${cache}/*/mesh.*`).toSorted()
  assert.deepEqual([mesh('nonsense'), mesh('version'), mesh('submit', '--help')], [2, 0, 0])
  assert.deepEqual(
    kept().map((path) => basename(path)),
    ['mesh.help', 'mesh.version'],
  )
  const files = (): number[] => kept().map((path) => statSync(path).ino)
  const before = files()
  assert.equal(mesh('version'), 0)
  assert.deepEqual(files(), before)
})
