/** A service keeps its settings, a member founds no mesh, and a removal deletes only mesh's files. systemd is a fake here. */
import assert from 'node:assert/strict'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { readCommandLine } from '../../../../src/node/config/command-line.ts'
import { resolveConfig } from '../../../../src/node/config/resolve-config.ts'
import { runNode } from '../../../../src/node/program/run-node.ts'
import { removeOldVersions } from '../../../../src/node/program/setup/installed-files.ts'
import { planService } from '../../../../src/node/program/setup/service-plan.ts'
import { unitValuesOf } from '../../../../src/node/program/setup/service-settings.ts'
import { serviceUnit } from '../../../../src/node/program/setup/service-unit.ts'
import { systemdWord, unitWordsOf } from '../../../../src/node/program/setup/unit-words.ts'
import {
  etcdEnrollmentWriter,
  removeEtcdEnrollment,
} from '../../../../src/node/roots/etcd-marker.ts'
import { temporaryDirectory } from '../../../store/support.ts'
import { machine } from '../../machine-here.ts'
import { startNode, tokenFrom } from '../../nodes-here.ts'

function write(path: string, text = ''): void {
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, text, { mode: 0o755 })
}

/** Answers `show` for the units of these tests, in the format of systemd 252. */
const SYSTEMCTL = `#!/bin/sh
PATH=/usr/bin:/bin
[ "$2" = show -a -f "$UNIT" ] || exit 0
echo LoadState=loaded; echo NeedDaemonReload=no
echo DropInPaths=$(ls "$UNIT".d/*.conf 2>/dev/null)
all=$(cat "$UNIT" "$UNIT".d/*.conf 2>/dev/null | tr -d '\\r')
echo Environment=$(echo "$all" | sed -n 's/^Environment=//p')
echo "$all" | sed -n 's/^EnvironmentFile=-\\(.*\\)/EnvironmentFiles=\\1 (ignore_errors=yes)/p'
`

function withSystemd(t: TestContext, more: Record<string, string> = {}) {
  const tools = temporaryDirectory()
  t.after(() => tools[Symbol.dispose]())
  write(join(tools.path, 'loginctl'), '#!/bin/sh\n')
  const file = join(tools.path, 'downloaded')
  write(file, '#!/bin/sh\n# mesh 0.7.0 for linux-x64: all in one\n')
  const here = machine(t, { env: { PATH: tools.path, MESH_FILE: file, ...more } })
  const path = join(here.directory, '.config/systemd/user/mesh-node.service')
  write(join(tools.path, 'systemctl'), SYSTEMCTL.replaceAll('$UNIT', path))
  const run = async (argv: readonly string[], env: Record<string, string> = {}) => {
    let said = ''
    const say = (text: string): void => void (said += text)
    const system = { ...here.system, env: { ...here.system.env, ...env }, out: say, err: say }
    return { code: await runNode(argv, system), said }
  }
  const succeed = async (...argv: readonly string[]): Promise<string> => {
    const { code, said } = await run(argv)
    assert.equal(code, 0, said)
    return said
  }
  const unit = (): string => readFileSync(path, 'utf8')
  const flags = () => /^ExecStart=\S+ run ?(.*)$/m.exec(unit())?.[1]
  return { ...here, tools: tools.path, path, unit, flags, run, succeed }
}

test('service: a new flag keeps the others, and the command says what it changes', async (t) => {
  const { succeed, run, flags, unit, path } = withSystemd(t)
  await succeed('install-service', '--cpus', '2', '--mirror', 'http://a/', '--mirror', 'http://b/')
  writeFileSync(
    path,
    unit().replace(' run ', ' run --name %H ').replace('[Service]', '$&\nEnvironment=A=1'),
  )
  const said = await succeed('install-service', '--listen', ':7421', '--cpus', '3')
  assert.equal(flags(), '--name %H --mirror=http://a/ --mirror=http://b/ --listen=:7421 --cpus=3')
  assert.match(
    said,
    /^the service adds --listen=:7421\nthe service changes --cpus=2 to --cpus=3\nthe service keeps --name %H --mirror/,
  )
  assert.match(unit(), /^Environment=A=1$/m)
  assert.match(
    await succeed('install-service', '--unset', 'mirror', '--unset=--name'),
    /removes --name %H/,
  )
  assert.equal(flags(), '--listen=:7421 --cpus=3')
  assert.match(
    (await run(['install-service', '--unset', 'mirrors'])).said,
    /nearest: --unset mirror$/m,
  )
})

test('service: a member waits for its data, and founds a mesh only when told to', async (t) => {
  const root = await startNode(t, 'root')
  const { succeed, run, flags, unit, data, directory } = withSystemd(t)
  await succeed('install-service', '--data', data, '--cpus', '1')
  assert.match(unit(), new RegExp(`^RequiresMountsFor=${data}$`, 'm'))
  await succeed('join', await tokenFrom(t, root, ['worker']), '--service')
  await succeed('install-service', '--listen', ':7421')
  assert.equal(flags(), `--data=${data} --cpus=1 --listen=:7421`)
  assert.match(unit(), /^Environment=MESH_JOINED=true$/m)

  const before = unit()
  renameSync(data, `${data}.away`)
  const start = ['run', '--data', data]
  const service = await run(start, { MESH_JOINED: 'true', NOTIFY_SOCKET: '@none' })
  assert.match(
    service.said,
    /^error\[MESH0104\]: this node has joined a mesh, but .* has no membership/,
  )
  assert.deepEqual([service.code, (await run([...start, '--joined'])).code], [75, 2])
  const byHand = await run(start)
  assert.deepEqual([byHand.code, byHand.said], [2, service.said])
  assert.equal((await run(['install-service'])).code, 2)
  assert.deepEqual([existsSync(data), unit()], [false, before])

  // Neither a key, as a failed join leaves it, nor another name of the directory makes it that of a root.
  await succeed('id', '--data', data)
  symlinkSync(data, `${data}.link`)
  assert.match((await run(['run', '--data', `${data}.link`])).said, /has no membership/)
  rmSync(data, { recursive: true })

  // A unit of 0.6 has no such variable.
  renameSync(`${data}.away`, data)
  write(join(directory, '.config/systemd/user/mesh-node.service'), before.replace(/^Env.*$/m, ''))
  assert.equal((await run(['install-service', '--data', 'typo'])).code, 2)
  await succeed('install-service', '--data', 'other', '--unset', 'joined')
  assert.doesNotMatch(unit(), /MESH_JOINED/)
})

test("service: a data directory from the caller's variables becomes a flag", async (t) => {
  const root = await startNode(t, 'root')
  const { run, flags, data } = withSystemd(t)
  const joined = await run(['join', await tokenFrom(t, root, ['worker']), '--service'], {
    MESH_DATA: data,
  })
  assert.deepEqual([joined.code, flags()], [0, `--data=${data}`])
})

test('join: the node remembers --parent and --mirror until they are unset', async (t) => {
  const root = await startNode(t, 'root')
  const { join: joinMesh, check, succeed, data } = withSystemd(t)
  const given = ['--parent', '192.0.2.1:7421', '--mirror', 'http://mirror.example']
  assert.match(await joinMesh(await tokenFrom(t, root, ['worker']), ...given), /remembers --mirror/)
  await joinMesh(await tokenFrom(t, root, ['worker']))
  assert.match(await check(), /^parents = \["\/ip4\/192\.0\.2\.1\/tcp\/7421"\]/m)
  assert.match(await check(), /^mirrors = \["http:\/\/mirror\.example\/"\]/m)
  assert.match(await check('--mirror', 'http://other.example'), /^mirrors = \["http:\/\/other/m)
  assert.match(
    await succeed('install-service', '--data', data, '--unset', 'parent'),
    /removes --parent/,
  )
  await joinMesh(await tokenFrom(t, root, ['worker']), '--unset', 'mirror')
  assert.match(await check(), /^parents = \["\/ip4\/127\.[^]*^mirrors = \[\]/m)
})

test('service: without systemd, --unset leaves the remembered parent', async (t) => {
  const root = await startNode(t, 'root')
  const { join: joinMesh, check, run, data, tools } = withSystemd(t)
  await joinMesh(await tokenFrom(t, root, ['worker']), '--parent', '192.0.2.1:7421')
  write(join(tools, 'systemctl'), '#!/bin/sh\nexit 1\n')
  assert.match(
    (await run(['install-service', '--data', data, '--unset', 'parent'])).said,
    /MESH0604/,
  )
  assert.match(await check(), /^parents = \["\/ip4\/192\.0\.2\.1\/tcp\/7421"\]/m)
})

test('service: a second installation is noticed', async (t) => {
  const { succeed, tools } = withSystemd(t)
  assert.doesNotMatch(
    await succeed('install-service'),
    new RegExp(`${tools}/mesh-node is a second`),
  )
  write(join(tools, 'mesh-node'))
  assert.match(
    await succeed('install-service'),
    new RegExp(`warning: ${tools}/mesh-node is a second`),
  )
})

test("uninstall: removes only mesh's files, and the data only on request", async (t) => {
  const root = await startNode(t, 'root')
  const { succeed, directory, data, path } = withSystemd(t)
  const token = await tokenFrom(t, root, ['worker'])
  const [bin, cache] = [join(directory, '.local/bin'), join(directory, '.cache/mesh')]
  await succeed('join', token, '--service', '--data', data)
  for (const file of [
    `${bin}/meshtastic`,
    `${cache}/programs/0.6.0-0123456789abcdef/bin/mesh`,
    `${cache}/cc/object`,
  ])
    write(file)
  assert.match(await succeed('uninstall'), /kept the data directory/)
  assert.deepEqual(
    [readdirSync(bin), readdirSync(cache), existsSync(path)],
    [['meshtastic'], ['cc'], false],
  )
  write(join(data, 'notes.txt'))
  const { kept } = JSON.parse(await succeed('uninstall', '--delete-data', '--data', data, '--json'))
  assert.deepEqual([kept, readdirSync(data)], [data, ['notes.txt']])
})

test('service: an upgrade removes the versions that no process runs', async () => {
  using place = temporaryDirectory()
  const names = ['0.6.0-0123456789abcdef', '0.7.0-0123456789abcdef', 'other']
  for (const name of names) write(join(place.path, name, 'bin/mesh'))
  await removeOldVersions(join(place.path, '0.7.0-0123456789abcdef'))
  assert.deepEqual(readdirSync(place.path), names.slice(1))
})

test("service unit: words are read back as they were written, and mounts have systemd's names", () => {
  const words = ['a b', '100%', '$x', '"q"', "it's", 'back\\slash', '--data=/a b']
  assert.deepEqual(
    unitWordsOf(words.map(systemdWord).join(' ')).map(({ text }) => text),
    words,
  )
  const options = { program: '/m', config: undefined, isRoot: true, home: '/root', isJoined: true }
  const { text } = serviceUnit({ ...options, data: '/srv/my-disk/é' })
  assert(
    text.includes(String.raw`After=srv.mount srv-my\x2ddisk.mount srv-my\x2ddisk-\xc3\xa9.mount`),
    text,
  )
})

test('service: a unit that was edited by hand is read as systemd reads it', async (t) => {
  const { succeed, flags, path } = withSystemd(t)
  const lines = ['[Service]', '# as advised: \\', 'ExecStart = /m run $FIRST --cpus $CPUS $MORE \\']
  write(path, [...lines, '#  --data /old \\', '  --name a', 'Environment=CPUS=1', ''].join('\r\n'))
  await succeed('install-service', '--cpus', '3')
  assert.equal(flags(), '$FIRST $MORE --name a --cpus=3')
})

/** Ways to give a service its data directory. Each returns the unit's `[Service]` section, and that of a drop-in. */
const DATA_SETTINGS: Record<string, (data: string, variables: string) => readonly string[]> = {
  variable: (data) => [`Environment=MESH_DATA=${data}\nExecStart=/m run`],
  'file of variables': (_, variables) => [`EnvironmentFile=-${variables}\nExecStart=/m run`],
  'flags in a variable': (data) => [`Environment="ARGS=--data ${data}"\nExecStart=/m run $ARGS`],
  specifier: () => ['ExecStart=/m run --data %h/data'],
  "drop-in's variable": (data) => ['ExecStart=/m run', `Environment=MESH_DATA=${data}`],
  "drop-in's command": (data) => [
    'ExecStart=/m run',
    `ExecStart=\nExecStart=/m run --data ${data}`,
  ],
}

for (const [name, sectionsOf] of Object.entries(DATA_SETTINGS))
  test(`service: join and uninstall use the data directory of a ${name}`, async (t) => {
    const root = await startNode(t, 'root')
    const { succeed, unit, flags, path, data, directory, nameNow } = withSystemd(t)
    const variables = join(directory, 'variables')
    write(variables, `# the disk\nMESH_DATA="${data}"\n`)
    const [own, dropIn] = sectionsOf(data, variables)
    write(path, `[Service]\n${own}\n`)
    if (dropIn !== undefined) write(`${path}.d/override.conf`, `[Service]\n${dropIn}\n`)
    const otherKey = join(directory, '.local/share/mesh/identity/key')
    write(otherKey, 'k'.repeat(32))
    const before = flags()

    await succeed('join', await tokenFrom(t, root, ['worker']), '--service')
    assert.notEqual(await nameNow(), undefined)
    await succeed('install-service')
    assert.equal(flags(), before)
    assert.match(unit(), /^After=.*-data\.mount$[^]*MESH_JOINED/m)
    await succeed('uninstall', '--delete-data')
    assert.deepEqual([existsSync(data), existsSync(otherKey)], [false, true])
  })

test('service: a drop-in counts before the unit exists, and while systemd does not answer', async (t) => {
  const root = await startNode(t, 'root')
  const { succeed, path, data, directory, tools, nameNow } = withSystemd(t)
  write(`${path}.d/override.conf`, `[Service]\nEnvironment=MESH_DATA=${data}\n`)
  await succeed('join', await tokenFrom(t, root, ['worker']), '--service')
  assert.notEqual(await nameNow(), undefined)
  const otherKey = join(directory, '.local/share/mesh/identity/key')
  write(otherKey, 'k'.repeat(32))
  write(join(tools, 'systemctl'), '#!/bin/sh\n[ "$2" != show ]\n')
  await succeed('uninstall', '--delete-data')
  assert.deepEqual([existsSync(data), existsSync(otherKey)], [false, true])
})

test('service: a join that the service would not see leaves the token unused', async (t) => {
  const root = await startNode(t, 'root')
  const { succeed, run, path, data } = withSystemd(t)
  const token = await tokenFrom(t, root, ['worker'])
  write(path, '[Service]\nExecStart=/m run --data %S/mesh\n')
  assert.match((await run(['join', token, '--service'])).said, /^error.* data directory/)
  write(`${path}.d/override.conf`, '[Service]\nExecStart=\nExecStart=/m run\n')
  const { said } = await run(['join', token, '--service', '--data', data])
  assert.match(said, /^error.* data directory[^]*override\.conf/)
  assert.match(await succeed('install-service', '--cpus', '1'), /override\.conf/)
})

test('uninstall: deletes no directory that it only guesses, or that has no key of a node', async (t) => {
  const { succeed, run, directory, data } = withSystemd(t)
  const files = [
    join(directory, '.local/share/mesh/identity/key'),
    ...['identity/index.ts', 'build/app'].map((name) => join(data, name)),
  ]
  for (const file of files) write(file, 'k'.repeat(32))
  await succeed('install-service')
  assert.equal((await run(['uninstall', '--delete-data'], { MESH_DATA: data })).code, 2)
  await succeed('install-service', '--data', data)
  await succeed('uninstall', '--delete-data')
  assert.equal((await run(['uninstall', '--delete-data'])).code, 2)
  assert.deepEqual(files.filter(existsSync), files)
})

test('service: the disk behind a link is waited for, also by a member with a token file', async (t) => {
  const { succeed, unit, data, directory, join: joinMesh } = withSystemd(t)
  const link = join(directory, 'link')
  mkdirSync(data)
  symlinkSync(data, link)
  await succeed('install-service', '--data', link)
  assert.match(unit(), new RegExp(`^RequiresMountsFor=${link} ${data}$`, 'm'))

  await joinMesh(await tokenFrom(t, await startNode(t, 'root'), ['worker']))
  await succeed('install-service')
  assert.match(unit(), /^After=.*-link\.mount .*-data\.mount$/m)
  await succeed('install-service', '--join-token-file', 'token')
  assert.match(unit(), /^RequiresMountsFor=/m)
})

test('service: a new membership drops the roles and parents that do not fit it', async (t) => {
  const [root, other] = [await startNode(t, 'root'), await startNode(t, 'other')]
  const { succeed, flags } = withSystemd(t)
  const given = ['--role', 'worker', '--parent', '127.0.0.1:1', '--cpus', '1']
  await succeed('join', await tokenFrom(t, root, ['worker']), '--service', ...given)
  await succeed('join', await tokenFrom(t, root, ['worker', 'store']), '--service')
  assert.equal(flags(), '--role=worker --parent=127.0.0.1:1 --cpus=1')
  const said = await succeed('join', await tokenFrom(t, other, ['client']), '--service', '--force')
  assert.match(said, /removes --role=worker/)
  assert.equal(flags(), '--cpus=1')
})

test("service: the group mesh gets only the service's own socket, and only by default", async (t) => {
  const { succeed, system } = withSystemd(t)
  const io = { ...system.io, isRoot: true }
  const options = { program: '/m', config: undefined, isRoot: true, home: '/root' }
  const variables = unitValuesOf(serviceUnit(options).text, 'Environment')
  const env = {
    ...Object.fromEntries(variables.map((one) => one.split('='))),
    RUNTIME_DIRECTORY: '/run/mesh',
  }
  const groupOf = (toml: string, isRoot = true): string | undefined =>
    resolveConfig(readCommandLine([]), env, { ...io, isRoot, readFile: () => `[node]\n${toml}` })
      .config?.socketGroup
  assert.equal(groupOf(''), 'mesh')
  assert.equal(groupOf('shared-socket = "/srv/team/node.sock"'), undefined)
  assert.equal(groupOf('socket-group = "team"'), 'team')
  // Under `User=`, the node may not give its socket away.
  assert.equal(groupOf('', false), undefined)

  await succeed('install-service', '--socket-group', 'team')
  const plan = await planService(system, readCommandLine([]))
  assert.doesNotMatch(serviceUnit({ ...options, ...plan.options }).text, /chgrp/)
})

test('service: a root that has left etcd starts by the advised command', async (t) => {
  const { succeed, run, data, unit, flags } = withSystemd(t)
  const marker = {
    v: 1,
    urls: ['http://127.0.0.1:1'],
    prefix: '/m',
    instance: 'i',
    mayFound: false,
  } as const
  mkdirSync(join(data, 'identity'), { recursive: true, mode: 0o700 })
  await etcdEnrollmentWriter(data).write({ ...marker, urls: [...marker.urls] })
  await succeed('install-service', '--data', data, '--etcd', marker.urls[0])
  await removeEtcdEnrollment(data)
  const { said } = await run(['install-service', '--unset', 'etcd'])
  const [, advised = ''] = /leave-etcd.*?mesh-node (.*)/s.exec(said) ?? []
  await succeed(...advised.split(/\s+/, 3))
  assert.deepEqual([flags(), unit().includes('MESH_JOINED')], [`--data=${data}`, false])
})
