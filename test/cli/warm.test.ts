/** Commands that a warm process runs look, to whoever started them, as if each had a process of its own. */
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
import { until } from '../build/builds.ts'
import { lacks } from '../support/needs.ts'
import { MESH } from '../support/programs.ts'
import { FakeDaemon } from './fake-daemon.ts'
import { Workplace } from './mesh-process.ts'
import { warmPidsIn } from '../support/warm-process.ts'

const GRAPH = `mesh = 1
[derivation.hello]
builder = "/bin/sh"
args = ["-c", "echo world > $out"]
`

/** The compile of a shorter one never says that it ran locally. */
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
  'warm: output, errors and exit codes are those of a process of its own',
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

test('warm: the warm process is what runs them', { skip }, async () => {
  process.kill(pid, 'SIGSTOP')
  const { child, ended } = place.start('nodes')
  const first = await Promise.race([ended, once(child, 'spawn').then(() => 'begun')])
  assert.equal(first, 'begun')
  process.kill(pid, 'SIGCONT')
  assert.equal((await ended).code, 0)
})

test(
  'warm: a build that changes language and PATH all the time has one process',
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

test('warm: commands that nothing follows leave nothing for long', { skip }, async () => {
  const left = place.write('run/mesh/0123456789abcdef.used', '')
  utimesSync(left, 0, 0)
  place.env['TZ'] = 'CET'
  await place.start('version').ended
  place.env['TZ'] = 'UTC'
  assert(!existsSync(left))
})

test(
  'warm: a compile waits for the process that starts, for make begins many at once',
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

test('warm: a build writes its outputs where its caller stands', { skip }, async () => {
  const ended = await place.start('submit', 'hello.mesh.toml', '-o', 'out').ended
  assert.equal(ended.code, 0, ended.stderr)
  assert.equal(readFileSync(join(place.directory, 'out/hello'), 'utf8'), 'world\n')
})

test(
  'warm: ^C reaches the command, and one that does not listen ends by the signal',
  { skip },
  async () => {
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
  },
)

test('warm: a signal ends a command that does not react', { skip }, async () => {
  process.kill(pid, 'SIGSTOP')
  const { child } = place.start('nodes')
  // It waits for an answer, with its handlers in place.
  await until('it waits', () =>
    readFileSync(`/proc/${child.pid}/syscall`, 'utf8').startsWith('271 '),
  )
  child.kill('SIGTERM')
  const [code, signal] = await once(child, 'close')
  process.kill(pid, 'SIGCONT')
  assert.deepEqual([code, signal], [null, 'SIGTERM'])
})

test('warm: who reads only the beginning ends it with 141', { skip }, async () => {
  place.launcher = ['bash', '-c', 'set -o pipefail; "$0" "$@" | true; echo $?']
  const { stdout } = await place.start('--help').ended
  place.launcher = []
  assert.match(stdout, /^(?:0|141)\n$/)
  assert.equal(warmPid(), pid, 'and the others go on')
})

test(
  'warm: what reads standard input, or a file of its caller alone, has a process of its own',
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

test('warm: a directory that others can write is not used', { skip }, async () => {
  const directory = join(runtime(), 'mesh')
  chmodSync(directory, 0o777)
  process.kill(pid, 'SIGSTOP')
  try {
    assert.equal((await place.start('version').ended).code, 0)
  } finally {
    process.kill(pid, 'SIGCONT')
    chmodSync(directory, 0o700)
  }
})

/** Makes each question for the nodes of the mesh throw later, where no command catches it. */
const FAULT = `import http from 'node:http'
import { syncBuiltinESMExports } from 'node:module'
const { request } = http
http.request = (options, ...others) => {
  if (String(options.path).startsWith('/api/nodes')) setImmediate(() => { throw new Error('a fault') })
  return request(options, ...others)
}
syncBuiltinESMExports()
`

test('warm: an error that a command does not catch ends that command alone', { skip }, async () => {
  const fault = place.write('fault.mjs', FAULT)
  const { NODE_OPTIONS, MESH_WARM } = place.env
  place.env['NODE_OPTIONS'] = `--import ${fault}`
  try {
    // A process of its own for this setting, which the second command starts.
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
})

test(
  'warm: a reason that holds for all sources is told once, one of the source each time',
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
    // A build leaves the mesh alone for some seconds after such a reason; one with other settings does not.
    place.env['MESH_CC_CACHE_SIZE'] = '0'
    for (const name of ['four.o', 'five.o']) {
      const body = { code: 'MESH0211', detail: 'the source is too large' }
      daemon.problem = { status: 413, body }
      assert.match(await compile(name), /^mesh cc: compiled here: .*the source is too large/)
    }
  },
)

test(
  'warm: a process that is killed fails its command but no compile, and the next one runs without it',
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
    // The first of them may be the first command for a long time.
    for (const _ of ['first', 'second']) assert.equal((await place.start('nodes').ended).code, 0)
    await until('there is another one', () => (pid = warmPid() ?? 0) !== 0)
  },
)

test('warm: what has to run here takes the place of the command', { skip }, async () => {
  const { child, ended } = place.start('cc', 'sh', '-c', 'pwd; echo "$0" >&2; kill $$', 'a b')
  const { stdout, stderr } = await ended
  assert.deepEqual(
    [stdout, stderr, child.signalCode],
    [`${realpathSync(place.directory)}\n`, 'a b\n', 'SIGTERM'],
  )
  const missing = await place.start('cc', 'nonexistent-compiler').ended
  assert.deepEqual([missing.code, missing.stdout], [127, ''])
  assert.match(missing.stderr, /nonexistent-compiler/)
})
