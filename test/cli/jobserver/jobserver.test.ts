/** `mesh jobserver` without a daemon: a real make, its number of jobs, exit codes and signals. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { withoutJobserver, jobserverStyleForMake } from '../../../src/jobserver/make-style.ts'
import { mostAtOnce } from '../../worker/parallel-work.ts'
import { lacks, NEWER_TOOLS } from '../../support/needs.ts'
import { PROGRAMS } from '../../support/programs.ts'

/** Bypasses the launcher, since its shell drops variables whose names are not valid identifiers. */
const PROGRAM = join(PROGRAMS, '../dist/cli/main.js')
const COMPILED = process.env['NODE_COMPILE_CACHE']

class Bench implements Disposable {
  readonly directory = mkdtempSync(join(tmpdir(), 'mesh-jobserver-'))

  start(args: readonly string[], env: Record<string, string> = {}) {
    const child = spawn(process.execPath, [PROGRAM, 'jobserver', ...args], {
      cwd: this.directory,
      // An empty HOME, so that no daemon is found.
      env: {
        PATH: process.env['PATH'],
        HOME: this.directory,
        TMPDIR: this.directory,
        // Share the compile cache, or each client would recompile its modules in the empty HOME.
        ...(COMPILED === undefined ? {} : { NODE_COMPILE_CACHE: COMPILED }),
        ...env,
      },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const output = { stdout: '', stderr: '' }
    child.stdout.on('data', (bytes: Buffer) => (output.stdout += bytes.toString()))
    child.stderr.on('data', (bytes: Buffer) => (output.stderr += bytes.toString()))
    const ended = once(child, 'close').then(([code]: unknown[]) => code)
    return { child, output, ended }
  }

  async run(args: readonly string[], env: Record<string, string> = {}) {
    const { output, ended } = this.start(args, env)
    return { code: await ended, ...output }
  }

  /** Runs twelve 0.2 s jobs and returns their peak concurrency. */
  async widthOf(args: readonly string[], env: Record<string, string> = {}): Promise<number> {
    const ids = Array.from({ length: 12 }, (_, at) => `t${at}`).join(' ')
    const recipe = '@echo s >> events; sleep 0.2; echo e >> events'
    writeFileSync(join(this.directory, 'Makefile'), `all: ${ids}\n${ids}:\n\t${recipe}\n`)
    const { code, stderr } = await this.run(args, env)
    assert.equal(code, 0, stderr)
    assert.equal(stderr, '')
    const events = readFileSync(join(this.directory, 'events'), 'latin1').replaceAll('\n', '')
    return mostAtOnce(events)
  }

  [Symbol.dispose](): void {
    rmSync(this.directory, { recursive: true })
  }
}

test('jobserver: make runs as many jobs as it was given', { skip: lacks('make') }, async () => {
  using bench = new Bench()
  assert.equal(await bench.widthOf(['-j', '3', '--', 'make']), 3)
})

test(
  'jobserver: a make that uses a FIFO jobserver runs the requested number of jobs @tools',
  { skip: lacks('a newer make and ninja') },
  async () => {
    using bench = new Bench()
    const env = { PATH: `${NEWER_TOOLS}/bin:${process.env['PATH']}` }
    assert.equal(await bench.widthOf(['-j', '4', '--', 'make'], env), 4)
  },
)

test('jobserver: an outer jobserver is removed from MAKEFLAGS, and other flags are kept', async () => {
  using bench = new Bench()
  const env = { MAKEFLAGS: 'k -j9 --jobserver-auth=3,4 -- CC=clang', MAKELEVEL: '2' }
  const { stdout } = await bench.run(['-j2', '--', 'sh', '-c', 'echo "$MAKEFLAGS|$MAKELEVEL"'], env)
  assert.match(stdout, /^-j --jobserver-auth=\S+ -k -- CC=clang\|\n$/)
})

test('jobserver: the command gets the default open file limit and all variables', async () => {
  using bench = new Bench()
  assert.equal((await bench.run(['--', 'sh', '-c', 'ulimit -Sn'])).stdout, '1024\n')
  // A shell wrapper would drop names such as those of exported bash functions.
  const { stdout } = await bench.run(['--', 'env'], { 'BASH_FUNC_x%%': '() { :; }' })
  assert.match(stdout, /^BASH_FUNC_x%%=\(\) \{ :; \}$/m)
})

test("jobserver: exits with the command's status and removes its files", async () => {
  using bench = new Bench()
  assert.equal((await bench.run(['--', 'sh', '-c', 'exit 7'])).code, 7)
  assert.equal((await bench.run(['--', 'sh', '-c', 'kill -KILL $$'])).code, 137)
  const absent = await bench.run(['--', 'no-such-command'])
  assert.deepEqual([absent.code, absent.stderr], [127, 'mesh: no-such-command: not found\n'])
  assert.equal((await bench.run(['--', '/'])).code, 126)
  const { stdout } = await bench.run(['--', 'sh', '-c', 'ls -d "$TMPDIR"/mesh-jobs-*/*'])
  assert.match(stdout, /mesh-jobs-\w+\/buildsocket\n.*\/jobs\n.*\/jobserver\n/)
  const left = await bench.run([
    '--no-daemon',
    '--',
    'sh',
    '-c',
    'ls -d "$TMPDIR"/mesh-jobs-* | wc -l',
  ])
  assert.equal(left.stdout, '1\n')
})

test('jobserver: signals are forwarded to the command', async () => {
  using bench = new Bench()
  const script = `trap 'echo asked; exit 3' TERM; echo ready; while :; do sleep 0.05; done`
  const { child, output, ended } = bench.start(['--', 'sh', '-c', script])
  await until('the command runs', () => output.stdout === 'ready\n')
  child.kill('SIGTERM')
  assert.equal(await ended, 3)
  assert.equal(output.stdout, 'ready\nasked\n')
})

test('jobserver: invalid job counts and a missing --socket daemon are errors', async () => {
  using bench = new Bench()
  const none = await bench.run(['-j', '0', '--', 'true'])
  assert.equal(none.code, 2)
  assert.match(none.stderr, /MESH0002.*--jobs 0: expected a number of jobs/)
  assert.equal((await bench.run(['-j', '2', '--min', '3', '--', 'true'])).code, 2)
  const away = await bench.run(['--socket', join(bench.directory, 'none'), '--', 'true'])
  assert.equal(away.code, 69)
  assert.match(away.stderr, /MESH0101/)
})

test("jobserver: the jobserver style is chosen by make's version", () => {
  for (const [version, style] of [
    ['GNU Make 4.4.1\nBuilt for x86_64-pc-linux-gnu\n', 'fifo'],
    ['GNU Make 4.10\n', 'fifo'],
    ['GNU Make 5.0\n', 'fifo'],
    ['GNU Make 4.3\nBuilt for x86_64-pc-linux-gnu\n', 'descriptors'],
    ['GNU Make 4.2.1\n', 'descriptors'],
    ['GNU Make 4.1\n', 'none'],
    ['GNU Make 3.81\n', 'none'],
    ['bmake 20200710\n', 'none'],
    ['', 'none'],
    [undefined, 'fifo'],
  ] as const)
    assert.equal(jobserverStyleForMake(version), style, version)
})

test('jobserver: -j, -l and jobserver flags are stripped from MAKEFLAGS', () => {
  for (const [flags, left] of [
    ['', ''],
    ['ks', '-ks'],
    ['-j8', ''],
    [' -j --jobserver-auth=fifo:/a', ''],
    ['-k -l2.5 --jobserver-fds=3,4 --output-sync=line', '-k --output-sync=line'],
    ['w -- A=-j8 B=c', '-w -- A=-j8 B=c'],
  ] as const)
    assert.equal(withoutJobserver(flags), left)
})
