/** Commands run by the warm (resident) process must behave as if each had its own process. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  chmodSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  utimesSync,
} from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { lacks } from '../../support/needs.ts'
import { MESH } from '../../support/programs.ts'
import { FakeDaemon } from '../fake-daemon.ts'
import { Workplace } from '../mesh-process.ts'
import { warmPidsIn } from '../../support/warm-process.ts'

const GRAPH = `mesh = 1
[derivation.hello]
builder = "/bin/sh"
args = ["-c", "echo world > $out"]
`

/** Padded, since very short sources compile locally without a message. */
const SOURCE = `int a;\n${'\n'.repeat(1024)}`
let daemon: FakeDaemon
let place: Workplace
let pid = 0

/** The warm process of this workplace, or of another runtime directory. */
const warmPid = (home = runtime()): number | undefined => warmPidsIn(home)[0]
const isSubmitted = (object: string): boolean =>
  [...daemon.requests.values()].some(({ jobs }) =>
    jobs.some(({ view }) => view.name.startsWith(`${object}-`)),
  )
const runtime = (): string => join(realpathSync(place.directory), 'run')
const sockets = (): string[] =>
  readdirSync(join(runtime(), 'mesh')).filter((name) => /^[0-9a-f]{16}$/.test(name))

const skip = lacks('cc', 'gcc')

before(async () => {
  if (skip !== false) return
  daemon = await FakeDaemon.start()
  place = new Workplace()
  place.write('hello.mesh.toml', GRAPH)
  mkdirSync(join(place.directory, 'run'))
  place.env['XDG_RUNTIME_DIR'] = runtime()
  place.env['MESH_DATA'] = daemon.directory
  delete place.env['MESH_WARM']
  await place.start('version').ended
  assert.equal(warmPid(), undefined, 'one command leaves nothing behind')
  await place.start('version').ended
  await until('it listens', () => sockets().length > 0)
  pid = warmPid() ?? 0
  assert.notEqual(pid, 0)
})

after(async () => {
  if (skip !== false) return
  if (pid !== 0) process.kill(pid, 'SIGTERM')
  place[Symbol.dispose]()
  await daemon[Symbol.asyncDispose]()
})

test(
  'resident client: output, errors and exit codes match those of a standalone process',
  { skip },
  async () => {
    for (const args of [
      ['version', '--json'],
      ['nodes'],
      ['jobs', '--json'],
      ['nodes', '--color', 'always'],
      ['noods'],
      ['jobs', 'r-zzzzzzzz'],
      ['--help'],
      ['cat', 'nothing'],
    ]) {
      const warm = await place.start(...args).ended
      place.env['MESH_WARM'] = '0'
      const cold = await place.start(...args).ended
      delete place.env['MESH_WARM']
      assert.deepEqual(
        [warm.code, warm.stdout, warm.stderr],
        [cold.code, cold.stdout, cold.stderr],
        args.join(' '),
      )
    }
    assert.equal(warmPid(), pid, 'it is the same process')
  },
)

test('resident client: commands are run by the resident process', { skip }, async () => {
  process.kill(pid, 'SIGSTOP')
  const { child, ended } = place.start('nodes')
  const first = await Promise.race([ended, once(child, 'spawn').then(() => 'begun')])
  assert.equal(first, 'begun')
  process.kill(pid, 'SIGCONT')
  assert.equal((await ended).code, 0)
})

test(
  'resident client: changing the locale and PATH does not start another process',
  { skip },
  async () => {
    const known = sockets()
    const { PATH } = place.env
    try {
      for (const word of ['C', 'de_DE.UTF-8', 'C', 'de_DE.UTF-8']) {
        place.env['LC_ALL'] = word
        place.env['PATH'] = `${PATH}:/${word}`
        assert.equal((await place.start('version').ended).code, 0)
      }
      assert.deepEqual(sockets(), known)
    } finally {
      delete place.env['LC_ALL']
      place.env['PATH'] = PATH ?? ''
    }
  },
)

test(
  'resident client: stale marker files left by one-off commands are removed',
  { skip },
  async () => {
    const left = place.write('run/mesh/0123456789abcdef.used', '')
    utimesSync(left, 0, 0)
    place.env['TZ'] = 'CET'
    await place.start('version').ended
    place.env['TZ'] = 'UTC'
    assert(!existsSync(left))
  },
)

test(
  'resident client: a compile waits for a resident process that is starting',
  { skip },
  async () => {
    const home = join(runtime(), 'other')
    mkdirSync(home)
    place.env['XDG_RUNTIME_DIR'] = home
    place.write('a.c', SOURCE)
    daemon.hold = { class: 'unsatisfiable', text: 'no node has it' }
    try {
      await place.start('version').ended
      const { child, ended } = place.start('cc', 'gcc', '-c', 'a.c')
      await until('the source to be submitted', () => isSubmitted('a.o'))
      assert.match(readlinkSync(`/proc/${child.pid}/exe`), /mesh-client/)
      daemon.release()
      assert.equal((await ended).code, 0)
    } finally {
      daemon.release()
      place.env['XDG_RUNTIME_DIR'] = runtime()
      const started = warmPid(home)
      if (started !== undefined) process.kill(started, 'SIGTERM')
    }
  },
)

test(
  "resident client: outputs are written relative to the caller's working directory",
  { skip },
  async () => {
    const ended = await place.start('submit', 'hello.mesh.toml', '-o', 'out').ended
    assert.equal(ended.code, 0, ended.stderr)
    assert.equal(readFileSync(join(place.directory, 'out/hello'), 'utf8'), 'world\n')
  },
)

test('resident client: ^C is forwarded to the command', { skip }, async () => {
  daemon.hold = { class: 'unsatisfiable', text: 'no node has it' }
  try {
    const held = place.start('submit', 'hello.mesh.toml', '-o', 'other')
    let stderr = ''
    held.child.stderr?.on('data', (bytes: Buffer) => (stderr += String(bytes)))
    await until('it waits', () => stderr.includes('no node has it'))
    held.child.kill('SIGINT')
    assert.equal((await held.ended).code, 8)
  } finally {
    daemon.release()
  }
})

test('resident client: a signal terminates an unresponsive command', { skip }, async () => {
  process.kill(pid, 'SIGSTOP')
  const { child } = place.start('nodes')
  // Wait until the client blocks in ppoll, so that its signal handlers are installed.
  await until('it waits', () =>
    readFileSync(`/proc/${child.pid}/syscall`, 'utf8').startsWith('271 '),
  )
  child.kill('SIGTERM')
  const [code, signal] = await once(child, 'close')
  process.kill(pid, 'SIGCONT')
  assert.deepEqual([code, signal], [null, 'SIGTERM'])
})

test(
  'resident client: a closed pipe ends only that command, with status 141',
  { skip },
  async () => {
    place.launcher = ['bash', '-c', 'set -o pipefail; "$0" "$@" | true; echo $?']
    const { stdout } = await place.start('--help').ended
    place.launcher = []
    assert.match(stdout, /^(?:0|141)\n$/)
    assert.equal(warmPid(), pid, 'and the others go on')
  },
)

test(
  'resident client: commands that read stdin or /dev/fd run in their own process',
  { skip },
  async () => {
    const child = spawn(MESH, ['secret', 'set', 'npm'], {
      env: place.env,
      stdio: ['pipe', 'ignore', 'pipe'],
    })
    let stderr = ''
    child.stderr.on('data', (bytes: Buffer) => (stderr += String(bytes)))
    child.stdin.end('hunter2')
    await once(child, 'close')
    assert.doesNotMatch(stderr, /stdin|empty/)
    place.launcher = ['/bin/sh', '-c', 'exec "$0" "$@" 3< hello.mesh.toml']
    const submitted = await place.start('submit', '/dev/fd/3', '-o', 'by-number').ended
    place.launcher = []
    assert.equal(submitted.code, 0, submitted.stderr)
  },
)

test(
  'resident client: a socket directory that other users can write is not used',
  { skip },
  async () => {
    const directory = join(runtime(), 'mesh')
    chmodSync(directory, 0o777)
    process.kill(pid, 'SIGSTOP')
    try {
      assert.equal((await place.start('version').ended).code, 0)
    } finally {
      process.kill(pid, 'SIGCONT')
      chmodSync(directory, 0o700)
    }
  },
)

/** Makes each /api/nodes request raise an uncaught exception. */
const FAULT = `import http from 'node:http'
import { syncBuiltinESMExports } from 'node:module'
const { request } = http
http.request = (options, ...others) => {
  if (String(options.path).startsWith('/api/nodes')) setImmediate(() => { throw new Error('a fault') })
  return request(options, ...others)
}
syncBuiltinESMExports()
`

test(
  'resident client: an uncaught error ends only the command that caused it',
  { skip },
  async () => {
    const fault = place.write('fault.mjs', FAULT)
    const { NODE_OPTIONS, MESH_WARM } = place.env
    place.env['NODE_OPTIONS'] = `--import ${fault}`
    try {
      // These settings need their own warm process, which the second command starts.
      const others = sockets()
      const isThere = (): boolean => sockets().some((name) => !others.includes(name))
      for (const _ of ['first', 'second']) await place.start('version').ended
      await until('it listens', isThere)
      daemon.hold = { class: 'unsatisfiable', text: 'no node has it' }
      const other = place.start('submit', 'hello.mesh.toml', '-o', 'beside')
      let said = ''
      other.child.stderr?.on('data', (bytes: Buffer) => (said += String(bytes)))
      await until('it waits', () => said.includes('no node has it'))
      const inWarm = await place.start('nodes').ended
      assert(!isThere(), 'new commands find another process')
      daemon.release()
      assert.equal((await other.ended).code, 0, said)
      place.env['MESH_WARM'] = '0'
      const alone = await place.start('nodes').ended
      for (const { code, stderr } of [inWarm, alone]) {
        assert.equal(code, 70, stderr)
        assert.match(stderr, /MESH0001.*a fault/)
      }
    } finally {
      for (const [name, value] of Object.entries({ NODE_OPTIONS, MESH_WARM }))
        if (value === undefined) delete place.env[name]
        else place.env[name] = value
    }
  },
)

test(
  'resident client: a build-wide reason for compiling locally is printed once, a per-source reason each time',
  { skip },
  async () => {
    daemon.hold = { class: 'drain', text: 'w1: a new disk' }
    place.write('a.c', SOURCE)
    const compile = async (name: string): Promise<string> => {
      const { code, stderr } = await place.start('cc', 'gcc', '-c', 'a.c', '-o', name).ended
      assert.equal(code, 0)
      return stderr
    }
    assert.match(await compile('one.o'), /^mesh cc: compiled here: no worker takes jobs now/)
    assert.deepEqual([await compile('two.o'), await compile('three.o')], ['', ''])
    daemon.release()
    // After such a failure a build skips the mesh for a few seconds. Other settings count as another build.
    place.env['MESH_CC_CACHE_SIZE'] = '0'
    daemon.refusal = { status: 413, body: { code: 'MESH0211', detail: 'the source is too large' } }
    const printed = [await compile('four.o'), await compile('five.o')]
    daemon.refusal = undefined
    for (const line of printed)
      assert.match(line, /^mesh cc: compiled here: .*the source is too large/)
  },
)

test(
  'resident client: killing the process fails its commands, but compiles and later commands still work',
  { skip },
  async () => {
    daemon.hold = { class: 'unsatisfiable', text: 'no node has it' }
    const held = place.start('submit', 'hello.mesh.toml', '-o', 'third')
    let stderr = ''
    held.child.stderr?.on('data', (bytes: Buffer) => (stderr += String(bytes)))
    await until('it waits', () => stderr.includes('no node has it'))
    place.write('a.c', SOURCE)
    const compile = place.start('cc', 'gcc', '-c', 'a.c', '-o', 'killed.o')
    await until('the source to be submitted', () => isSubmitted('killed.o'))
    assert.notEqual(pid, 0)
    process.kill(pid, 'SIGKILL')
    pid = 0
    const { code } = await held.ended
    daemon.release()
    assert.equal(code, 69)
    assert.match(stderr, /ended early; run it again with MESH_WARM=0/)
    const compiled = await compile.ended
    assert.match(compiled.stderr, /^mesh cc: compiled here: the process .* ended early\n$/)
    assert.equal(compiled.code, 0)
    assert(existsSync(join(place.directory, 'killed.o')))
    // A warm process is started only by the second command in quick succession.
    for (const _ of ['first', 'second']) assert.equal((await place.start('nodes').ended).code, 0)
    await until('there is another one', () => (pid = warmPid() ?? 0) !== 0)
  },
)

test(
  'resident client: a command that must run locally replaces the client process',
  { skip },
  async () => {
    const { child, ended } = place.start('cc', 'sh', '-c', 'pwd; echo "$0" >&2; kill $$', 'a b')
    const { stdout, stderr } = await ended
    assert.deepEqual(
      [stdout, stderr, child.signalCode],
      [`${realpathSync(place.directory)}\n`, 'a b\n', 'SIGTERM'],
    )
    const missing = await place.start('cc', 'nonexistent-compiler').ended
    assert.deepEqual([missing.code, missing.stdout], [127, ''])
    assert.match(missing.stderr, /nonexistent-compiler/)
  },
)
