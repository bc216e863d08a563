/** The executor: unsandboxed builds, crashes of the spawner or daemon, and full disks. */
import assert from 'node:assert/strict'
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { mkdir, mkdtemp, mkdtempDisposable, readFile, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { openExecutor } from '../../../src/worker/executor/open-executor.ts'
import { removeTree } from '../../../src/files/threads/remove-job.ts'
import { childrenOf } from '../../../src/proc/process-tree.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks } from '../../support/needs.ts'
import {
  Builds,
  firstProcessesOf,
  processesWith,
  readRun,
  spawnerOf,
  uniqueSleep,
  whyNot,
} from '../builds.ts'

test('executor: an unsandboxed build runs in a directory on the host', async () => {
  await using builds = await Builds.open({ allowsSandbox: false })
  assert.equal(builds.sandbox.method, 'none')
  assert.equal(builds.sandbox.reasons.length, 1)
  const store = join(builds.directory, 'store')
  await mkdir(join(store, 'tree'), { recursive: true })
  await writeFile(join(store, 'tree', 'file'), 'file', { mode: 0o444 })
  const inputs = [
    { path: '/build/in/a', source: { kind: 'file', hostPath: join(store, 'tree/file') } },
    { path: '/build/in/dir', source: { kind: 'dir', hostPath: join(store, 'tree') } },
    { path: '/build/work/link.x', source: { kind: 'symlink', target: '../in/a' } },
  ] as const
  const env = {
    PATH: '/usr/bin:/bin',
    a: '/build/in/a',
    out: '/build/out/out',
    other: '/buildings',
  }
  const ran = await builds.run(
    'pwd; echo "$other"; cat "$a" link.x > "$out"; chmod u+w "$a"; echo changed > "$a"; echo err >/dev/stderr',
    { inputs, env },
  )
  assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
  assert.equal(ran.stdout, `${ran.directory}/work\n/buildings\n`)
  assert.equal(ran.stderr, 'err\n')
  assert.equal(await readFile(join(ran.directory, 'out/out'), 'utf8'), 'filefile')
  assert.equal(await readFile(join(store, 'tree/file'), 'utf8'), 'file')
})

test('executor: an unsandboxed build gets the same open file limit as a sandboxed one', async () => {
  await using builds = await Builds.open({ allowsSandbox: false })
  assert.equal(await builds.output('ulimit -Sn'), '1024\n')
})

test('executor: exit codes, signals and start failures of unsandboxed builds are reported', async () => {
  await using builds = await Builds.open({ allowsSandbox: false })
  const end = async (...argv: string[]): Promise<unknown> => (await builds.run(argv)).outcome.end
  assert.deepEqual(await end('sh', '-c', 'exit 127'), { kind: 'exited', code: 127 })
  assert.deepEqual(await end('sh', '-c', 'kill -9 $$'), { kind: 'signalled', signal: 'SIGKILL' })
  assert.deepEqual(await end('sh', '-c', 'kill -34 $$'), { kind: 'signalled', signal: 'signal 34' })
  for (const builder of ['nowhere', './nowhere', '/etc/passwd', '/build/in/nowhere']) {
    const { outcome } = await builds.run([builder])
    assert.equal(outcome.end.kind, 'builder-not-found', builder)
  }
  const sealed = await builds.run('true', { isolation: 'namespace' })
  assert(!existsSync(join(sealed.directory, 'log')), 'there is no log of what never began')
  const { build } = await builds.start('true', { isolation: 'namespace' })
  assert.match(
    JSON.stringify((await build.outcome).end),
    /infrastructure.*worker\.isolation is host/,
  )
})

test('executor: all processes of an unsandboxed build are killed, even after setsid', async () => {
  await using builds = await Builds.open({ allowsSandbox: false })
  const mark = uniqueSleep()
  const { outcome } = await builds.run(
    `(setsid sleep ${mark} &) ; setsid sleep ${mark} > /dev/null & sleep ${mark} & exit 0`,
  )
  assert.deepEqual(outcome.end, { kind: 'exited', code: 0 })
  assert.deepEqual(await processesWith(mark), [])
  const timeout = await builds.run(`(setsid sleep ${mark} &); sleep ${mark}`, {
    limits: { timeoutMs: 200, maxSilentMs: 60_000, maxLogBytes: 4096 },
  })
  assert.deepEqual(timeout.outcome.end, { kind: 'limit', limit: 'timeout' })
  assert.deepEqual(await processesWith(mark), [])
})

for (const isolation of ['host', 'namespace'] as const)
  test(
    `executor: a killed spawner is replaced, and its ${isolation} builds die`,
    { skip: lacks('cc') || (isolation !== 'host' && lacksSandbox()) },
    async () => {
      await using builds = await Builds.open({ allowsSandbox: isolation !== 'host' })
      const mark = uniqueSleep()
      const script = `(setsid sleep ${mark} &); echo begin; sleep ${mark}`
      const { build } = await builds.start(script, { isolation })
      await new Promise<void>((resolve) => build.onLog(() => resolve()))
      const spawner = spawnerOf(builds.directory)
      assert(spawner !== undefined)
      process.kill(spawner, 'SIGKILL')
      const { end } = await build.outcome
      assert(end.kind === 'infrastructure')
      assert.match(end.message, /SIGKILL/)
      assert.deepEqual(await processesWith(mark), [])
      assert.equal(await builds.output('echo again'), 'again\n')
    },
  )

test('executor: killing the spawner while it starts sandboxed builds leaves no processes', async (context) => {
  await using builds = await Builds.open()
  if (builds.sandbox.method !== 'helper') return context.skip(whyNot(builds))
  const mark = uniqueSleep()
  for (let round = 0; round < 10; round++) {
    await builds.output(':')
    const spawner = spawnerOf(builds.directory)
    assert(spawner !== undefined)
    const started = await Promise.all([1, 2, 3, 4].map(() => builds.start(['sleep', mark])))
    await until('a build has a process', () => firstProcessesOf(spawner).length > 0)
    // The sweeper has to end as well.
    const children = childrenOf(spawner)
    process.kill(spawner, 'SIGKILL')
    // Wait synchronously, so that this process cannot clean up, as if it had been killed too.
    const waitForAll = `for pid; do while grep -qs '^State:.[^Z]' /proc/$pid/status; do sleep 0.01; done; done`
    execFileSync('/bin/sh', ['-c', waitForAll, 'sh', ...children.map(String)], { timeout: 20_000 })
    for (const { build } of started) build.cancel()
    await Promise.all(started.map(({ build }) => build.outcome))
  }
  assert.deepEqual(await processesWith(mark), [])
})

for (const victim of ['daemon', 'daemon and its spawner']) {
  test(`executor: kill -9 of the ${victim} leaves no build running`, async () => {
    const directory = await mkdtemp(join(tmpdir(), 'mesh-doomed-'))
    const mark = uniqueSleep()
    const daemon = spawn(
      process.execPath,
      [join(import.meta.dirname, 'doomed-daemon.ts'), directory, mark],
      { stdio: ['pipe', 'pipe', 'inherit'] },
    )
    await once(daemon.stdout, 'data')
    assert((await processesWith(mark)).length >= 2)
    if (victim !== 'daemon') {
      const executor = spawnerOf(directory, daemon.pid)
      assert(executor !== undefined)
      daemon.kill('SIGSTOP') // so that it cannot clean up
      process.kill(executor, 'SIGKILL')
    }
    daemon.kill('SIGKILL')
    if (victim !== 'daemon') {
      // Unsandboxed builds survive until the next executor of this data directory kills them.
      await using next = await openExecutor(
        { clock: systemClock(), log: { info() {}, warn() {} } },
        { directory },
      )
      assert(next.sandbox.method !== undefined)
      assert.deepEqual(await processesWith(mark), [])
    }
    await until('all builds are dead', async () => (await processesWith(mark)).length === 0)
    await removeTree(directory)
  })
}

test(
  'executor: without a C compiler, a checkout says what to install @root',
  { skip: lacksSandbox() || (process.geteuid?.() !== 0 && 'only root hides files') },
  async () => {
    await using place = await mkdtempDisposable(join(tmpdir(), 'mesh-no-cc-'))
    const hide = `for name in cc gcc clang; do for file in /usr/bin/$name /usr/local/bin/$name; do
    [ ! -f $file ] || mount --bind /dev/null $file; done; done; exec "$@"`
    const node = [join(import.meta.dirname, '../../../src/node/main.ts'), '--data', place.path]
    const args = ['--mount', '--net', 'sh', '-ec', hide, 'sh', process.execPath, ...node]
    const { status, stderr } = spawnSync('unshare', args, { encoding: 'utf8', timeout: 60_000 })
    assert.match(
      stderr,
      /mesh-sandbox must be compiled, and there is no C compiler.*apt install gcc/s,
    )
    assert.equal(status, 2)
  },
)

test('executor: stopping ends running builds as cancelled', async () => {
  const builds = await Builds.open()
  const { build } = await builds.start('echo begin; sleep 1000')
  await new Promise<void>((resolve) => build.onLog(() => resolve()))
  await builds[Symbol.asyncDispose]()
  assert.deepEqual((await build.outcome).end, { kind: 'cancelled' })
  const { outcome } = builds.executor.start({ ...unused, directory: builds.directory })
  assert.equal((await outcome).end.kind, 'infrastructure')
})

test('executor: a full disk is an infrastructure failure and keeps the log so far @root', async (context) => {
  await using builds = await Builds.open()
  const directory = join(builds.directory, 'small')
  await mkdir(directory)
  try {
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=256k', 'small', directory], {
      stdio: 'ignore',
    })
  } catch {
    context.skip('mounting a small tmpfs needs root')
    return
  }
  try {
    const { build } = await builds.start('yes', {
      directory,
      limits: { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: 2 ** 30 },
    })
    const { end } = await build.outcome
    assert(end.kind === 'infrastructure', JSON.stringify(end))
    assert.match(end.message, /ENOSPC/)
  } finally {
    execFileSync('umount', ['-l', directory])
  }
})

test('executor: starting a running attempt again is rejected', async () => {
  await using builds = await Builds.open()
  const first = await builds.start('sleep 1000', { attempt: 'a-same' })
  const second = await builds.start('true', { attempt: 'a-same' })
  assert.match(JSON.stringify((await second.build.outcome).end), /a-same runs already/)
  first.build.cancel()
  await readRun(await first.build.outcome, first.directory)
})

const unused = {
  attempt: 'a-late',
  isolation: 'host',
  argv: ['true'],
  env: {},
  cwd: '/build/work',
  inputs: [],
  network: false,
  limits: { timeoutMs: 1, maxSilentMs: 1, maxLogBytes: 1 },
} as const
