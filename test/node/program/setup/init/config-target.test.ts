/** Where `init` writes, and that it never writes over another file by accident. */
import assert from 'node:assert/strict'
import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import type { ConfigIo } from '../../../../../src/node/config/config-io.ts'
import {
  findConfigTarget,
  writeConfig,
} from '../../../../../src/node/program/setup/init/config-target.ts'

class Home implements Disposable {
  readonly directory = mkdtempSync(join(tmpdir(), 'mesh-config-'))
  readonly io: ConfigIo = {
    cwd: this.directory,
    hostname: 'a',
    home: this.directory,
    isRoot: false,
    isTty: false,
    readFile: (path) => (existsSync(path) ? readFileSync(path, 'utf8') : undefined),
  }

  find(flags: Readonly<Record<string, string>> = {}, env: Readonly<Record<string, string>> = {}) {
    const line = {
      words: [],
      flags: new Map(Object.entries(flags).map(([flag, value]) => [flag, [value]])),
    }
    return findConfigTarget(line, env, this.io)
  }

  path(...names: readonly string[]): string {
    return join(this.directory, ...names)
  }

  [Symbol.dispose](): void {
    rmSync(this.directory, { recursive: true })
  }
}

test('config-target: the path comes from the home directory, XDG_CONFIG_HOME, or an explicit setting', async () => {
  using home = new Home()
  const usual = { isUsual: true, isTaken: false }
  assert.deepEqual(await home.find(), { ...usual, path: home.path('.config/mesh/mesh.toml') })
  assert.deepEqual(await home.find({}, { XDG_CONFIG_HOME: home.path('x') }), {
    ...usual,
    path: home.path('x/mesh/mesh.toml'),
  })
  const named = { path: home.path('n.toml'), isUsual: false, isTaken: false }
  assert.deepEqual(await home.find({ config: 'n.toml' }), named)
  assert.deepEqual(await home.find({}, { MESH_CONFIG: 'n.toml' }), named)
  writeFileSync(named.path, '')
  assert.deepEqual(await home.find({ config: 'n.toml' }), { ...named, isTaken: true })
})

test('config-target: fails for the root user if another file would take precedence', async () => {
  using home = new Home()
  const find = () =>
    findConfigTarget({ words: [], flags: new Map() }, {}, { ...home.io, isRoot: true })
  if (process.geteuid?.() === 0) assert.equal((await find()).path, '/etc/mesh/mesh.toml')
  else await assert.rejects(find(), { code: 'MESH0104', where: '/etc/mesh/mesh.toml' })
  mkdirSync(home.path('.config/mesh'), { recursive: true })
  writeFileSync(home.path('.config/mesh/mesh.toml'), '')
  await assert.rejects(find(), { code: 'MESH0604', message: /reads .*\.config\/mesh\/mesh\.toml/ })
})

test('config-target: the file is written atomically and world-readable, and its directories are created', async () => {
  using home = new Home()
  const path = home.path('a/b/mesh.toml')
  await writeConfig(path, 'one', { isReplacing: false })
  assert.equal(readFileSync(path, 'utf8'), 'one')
  assert.equal(statSync(path).mode & 0o777, 0o644 & ~process.umask())
  await assert.rejects(writeConfig(path, 'two', { isReplacing: false }), { code: 'MESH0604' })
  assert.equal(readFileSync(path, 'utf8'), 'one')
  await writeConfig(path, 'two', { isReplacing: true })
  assert.equal(readFileSync(path, 'utf8'), 'two')
  assert.deepEqual(readdirSync(home.path('a/b')), ['mesh.toml'])
})

test('config-target: a file with a password is not world-readable', async () => {
  using home = new Home()
  const path = home.path('mesh.toml')
  const modeWith = async (url: string): Promise<number> => {
    await writeConfig(path, `mirrors = ["${url}", "a@b"]\n`, { isReplacing: existsSync(path) })
    return statSync(path).mode & 0o777
  }
  assert.equal(await modeWith('https://ann:se cret@mirror.example/'), 0o600)
  assert.equal(await modeWith('https://mirror.example'), 0o644 & ~process.umask())
  assert.equal(await modeWith('https://mirror.example/@ann'), 0o644 & ~process.umask())
  chmodSync(path, 0o644)
  assert.equal(await modeWith('http://token@mirror.example/'), 0o600)
  if (process.getuid?.() === 0) chownSync(path, 65_534, 65_534)
  chmodSync(path, 0o640)
  const { uid, gid } = statSync(path)
  assert.equal(await modeWith('https://ann:secret@mirror.example/'), 0o640)
  assert.deepEqual([statSync(path).uid, statSync(path).gid], [uid, gid])
})

test('config-target: an unusable path is reported with the reason', async () => {
  using home = new Home()
  writeFileSync(home.path('file'), '')
  const wrong = { code: 'MESH0104', message: /file is no directory/ }
  await assert.rejects(home.find({ config: 'file/mesh.toml' }), wrong)
  // The obstructing file may also appear after the check.
  await assert.rejects(writeConfig(home.path('file/mesh.toml'), '', { isReplacing: false }), {
    code: 'MESH0104',
    message: /nothing can be written there: E(?:EXIST|NOTDIR)/,
  })
})
