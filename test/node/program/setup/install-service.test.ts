/** Tests of `mesh-node install-service` for a non-root user, with fake systemd tools that record their arguments. @mesh */
import assert from 'node:assert/strict'
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  readlinkSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { MeshError } from '../../../../src/base/errors.ts'
import { readCommandLine } from '../../../../src/node/config/command-line.ts'
import { installService, startService } from '../../../../src/node/program/setup/install-service.ts'
import { unitOptionsOf } from '../../../../src/node/program/setup/service-plan.ts'
import { parseSetupArgs } from '../../../../src/node/program/setup/setup-flags.ts'
import { systemClock } from '../../../../src/base/clock.ts'

function machine(t: TestContext, systemctl: string) {
  const home = mkdtempSync(join(tmpdir(), 'mesh-service-'))
  t.after(() => rmSync(home, { recursive: true, force: true }))
  const bin = join(home, 'fake')
  mkdirSync(bin)
  for (const name of ['systemctl', 'loginctl']) {
    const lines = ['#!/bin/sh', `echo "${name} $*" >> ${home}/told`, systemctl]
    writeFileSync(join(bin, name), lines.join('\n'), { mode: 0o755 })
  }
  writeFileSync(join(bin, 'journalctl'), `#!/bin/sh\ncat ${home}/journal`, { mode: 0o755 })
  const file = join(home, 'downloaded')
  writeFileSync(file, 'mesh, the first')
  const system = {
    env: { PATH: `${bin}:/usr/bin:/bin`, MESH_FILE: file },
    io: { isRoot: false, home },
    clock: systemClock(),
    err: () => {},
  }
  const unit = join(home, '.config/systemd/user/mesh-node.service')
  const told = () => readFileSync(join(home, 'told'), 'utf8').trim().split('\n')
  return {
    home,
    file,
    unit,
    told,
    system,
    start: () => startService(system, { config: undefined }),
  }
}

test('install-service: installs the executable, and restarts the node on an upgrade', async (t) => {
  const { home, file, unit, told, start } = machine(t, 'exit 0')
  assert.equal(await start(), 0)
  const installed = join(home, '.local/bin/mesh')
  assert.equal(readFileSync(installed, 'utf8'), 'mesh, the first')
  assert.equal(readlinkSync(`${installed}-node`), 'mesh')
  assert.match(readFileSync(unit, 'utf8'), new RegExp(`^ExecStart=${installed}-node run$`, 'm'))
  writeFileSync(file, 'mesh, the second')
  chmodSync(installed, 0o555)
  await start()
  assert.equal(readFileSync(installed, 'utf8'), 'mesh, the second')
  const once = told().slice(0, told().length / 2)
  assert.deepEqual(told(), [...once, ...once])
  assert(once.includes('systemctl --user restart mesh-node'), once.join('\n'))
})

test('install-service: gives a hint when the unit cannot be written, as on NixOS', async (t) => {
  const { home, start } = machine(t, 'exit 0')
  writeFileSync(join(home, '.config'), 'no directory')
  await assert.rejects(start(), (error: unknown) => {
    assert(error instanceof MeshError)
    assert.equal(error.code, 'MESH0604')
    assert.match(error.message, /^the unit cannot be written: .*\.config/)
    assert.match(error.hints[0] ?? '', /NixOS/)
    return true
  })
  assert(!existsSync(join(home, '.local')))
})

test('install-service: reinstalling without flags keeps the previous flags', async (t) => {
  const { home, unit, system } = machine(t, 'exit 0')
  const install = (...argv: readonly string[]) =>
    installService(parseSetupArgs('install-service', ['install-service', ...argv]), {
      ...system,
      io: { ...system.io, cwd: home, hostname: 'a', isTty: false, readFile: () => undefined },
      out: () => {},
      onSignal: () => {},
    })
  const started = (): string | undefined =>
    /^ExecStart=\S+ run(.*)$/m.exec(readFileSync(unit, 'utf8'))?.[1]
  await install()
  assert.equal(started(), '')
  await install('--data', 'my data')
  await install()
  assert.equal(started(), ` "--data=${home}/my data"`)
  await install('--data', 'other')
  assert.equal(started(), ` --data=${home}/other`)
})

test('install-service: writes nothing if systemd is not running', async (t) => {
  const { home, file, unit, start } = machine(t, 'echo "not booted with systemd" >&2; exit 1')
  await assert.rejects(start, (error: unknown) => {
    assert(error instanceof MeshError)
    assert.equal(error.code, 'MESH0604')
    assert.match(error.message, /not booted with systemd/)
    // The file is nowhere in PATH.
    assert.equal(error.hints[0], `start the node yourself: sh ${file} mesh-node`)
    return true
  })
  assert.deepEqual([existsSync(unit), existsSync(join(home, '.local'))], [false, false])
})

test('install-service: a failed command is reported without its trailing comment and with diagnostics', async (t) => {
  const failure = async (systemctl: string, journal = ''): Promise<MeshError> => {
    const { home, start } = machine(t, systemctl)
    writeFileSync(join(home, 'journal'), journal)
    const error: unknown = await start().catch((thrown: unknown) => thrown)
    assert(error instanceof MeshError)
    assert.equal(error.code, 'MESH0604')
    return error
  }
  const linger = await failure('case "$*" in enable-linger*) exit 1;; esac')
  assert.match(linger.message, /^loginctl enable-linger: /)
  assert.match(linger.hints.join(), /sudo loginctl enable-linger \$USER/)
  const hasIt = 'case "$*" in enable-linger*) exit 1;; show-user*) echo Linger=yes;; esac'
  assert.equal(await machine(t, hasIt).start(), 0, 'an administrator has seen to it')
  const isDown = 'case "$*" in *restart*) exit 1;; esac'
  const { hints } = await failure(isDown)
  assert.match(hints.join(), /journalctl --user -u mesh-node/)
  const said = 'error[MESH0103]: 7421 is taken\n  help: name another'
  const { message } = await failure(isDown, `{"level":"info"}\n${said}\nFailed to start`)
  assert.equal(message, `systemctl --user restart mesh-node: the node does not start\n${said}`)
})

test('install-service: paths in the unit are absolute', () => {
  const argv = ['--data=../data', '--config', 'mesh.toml', '--shared-socket=~/s', '--role', 'a,b']
  assert.deepEqual(unitOptionsOf(readCommandLine(argv), { cwd: '/srv/mesh', home: '/ann' }), {
    config: '/srv/mesh/mesh.toml',
    flags: ['--data=/srv/data', '--role=a,b', '--shared-socket=/ann/s'],
  })
})

test('install-service: a URL with a password is rejected without printing the password', () => {
  for (const flag of ['--mirror', '--upstream', '--otlp']) {
    const line = readCommandLine([flag, 'https://ann:secret@mirror.example/'])
    assert.throws(() => unitOptionsOf(line, { cwd: '/', home: '/ann' }), {
      code: 'MESH0604',
      message: new RegExp(`^${flag} has a URL with a user or a password(?!.*secret)`),
    })
  }
})
