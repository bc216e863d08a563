/** `--standalone`: commands that bring their own node, and what is left when they end in each possible way. */
import assert from 'node:assert/strict'
import { randomInt } from 'node:crypto'
import {
  cpSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { lastJson, until } from '../../scripts/cluster.ts'
import { readNodeInfoFile } from '../../src/client/remote/find-socket.ts'
import { liveStatOf, readUnlessExited } from '../../src/proc/process-stat.ts'
import { RequestView } from '../../src/wire/api/api.ts'
import { processesWith } from '../worker/builds.ts'
import { Workplace } from '../cli/mesh-process.ts'
import { ROOT } from '../runner/checkout.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import { PROGRAMS } from '../support/programs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { lastBuild, shell, succeeds } from './compiles.ts'
import { problem } from './meshes.ts'

/** A user on a machine without a daemon. */
class Laptop extends Workplace {
  readonly #node = join(this.directory, '.cache/mesh/standalone')
  readonly #clients = new DisposableStack()

  constructor(env: Readonly<Record<string, string>> = {}) {
    super({ MESH_CPUS: '2', MESH_IGNORE_CHANGES: '/usr,/var/lib/dpkg', ...env })
  }

  nodes = () => processesWith(this.#node)

  async nodePid() {
    const file = await readNodeInfoFile(join(this.#node, 'data'))
    assert(file !== undefined, 'the node is not running')
    return file.pid
  }

  /** Starts a job that waits until `finish` is called, and resolves when it runs. */
  async startJob() {
    const seconds = `600.${randomInt(1e9)}`
    const script = `sleep ${seconds}; echo finished`
    const { child, ended } = this.start(
      'run',
      '--standalone',
      '--unsealed',
      '--',
      'sh',
      '-c',
      script,
    )
    this.#clients.defer(() => void child.kill('SIGKILL'))
    const sleeper = (other?: number) =>
      until('the job to run', async () =>
        (await processesWith(seconds)).find((pid) => pid !== other),
      )
    const pid = await sleeper()
    const finish = async (other?: number) => process.kill(await sleeper(other), 'SIGKILL')
    return { child, ended, pid, finish }
  }

  async states() {
    const listed = lastJson(await this.start('requests', '--standalone', '--json').ended)
    return z
      .array(RequestView)
      .parse(listed)
      .map(({ state }) => state)
  }

  override [Symbol.dispose]() {
    this.#clients.dispose()
    super[Symbol.dispose]()
  }
}

const untilGone = (pid: number) =>
  until(`process ${pid} to end`, async () => (liveStatOf(pid) === undefined ? true : undefined))

/** Returns the lines of /proc/net for the TCP and UDP sockets of a process. */
function portsOf(pid: number): string[] {
  const open = readdirSync(`/proc/${pid}/fd`).map((fd) =>
    readUnlessExited(() => readlinkSync(`/proc/${pid}/fd/${fd}`)),
  )
  return readdirSync(`/proc/${pid}/net`)
    .filter((name) => /^(?:tcp|udp)6?$/.test(name))
    .flatMap((name) => readFileSync(`/proc/${pid}/net/${name}`, 'utf8').split('\n'))
    .filter((line) => open.includes(`socket:[${line.trim().split(/ +/)[9]}]`))
}

test("standalone: the README's first line builds a program, and nothing the second time", async () => {
  using laptop = new Laptop()
  using warm = withWarmProcess(laptop)
  cpSync(join(ROOT, 'examples/primes'), join(laptop.directory, 'examples/primes'), {
    recursive: true,
  })
  symlinkSync(PROGRAMS, join(laptop.directory, 'bin'))
  const readme = readFileSync(join(ROOT, 'README.md'), 'utf8')
  const [, shown, line = ''] = /prints `(.+)`\n\n```sh\nnpm ci && (.*)\n/.exec(readme) ?? []
  assert.equal(shown, 'There are 78498 primes below one million.')
  const notes: string[] = []
  for (const counts of [/: 3 built, 0 cached/, /: 0 built, 3 cached/]) {
    const { stdout, stderr } = await succeeds(laptop, line)
    assert.equal(stdout, `result/primes\n${shown}\n`)
    assert.match(stderr, counts)
    notes.push(...(stderr.match(/\d+ jobs ran without a sandbox/g) ?? []))
    assert.deepEqual(await laptop.nodes(), [])
  }
  assert.deepEqual(notes, lacksSandbox() ? ['3 jobs ran without a sandbox'] : [])
  assert.equal(warm.pid(), undefined)
})

test('standalone: two commands share a node, and kill -9 of one cancels only its own job', async () => {
  using laptop = new Laptop({ MESH_HTTP: '127.0.0.1:0', MESH_PARENT: '127.0.0.1:1' })
  laptop.write('.config/mesh/mesh.toml', '[node]\nroles = ["client"]\n')
  const [killed, kept] = await Promise.all([laptop.startJob(), laptop.startJob()])
  const node = await laptop.nodePid()
  assert.deepEqual(await laptop.nodes(), [node])
  assert.deepEqual(portsOf(node), [])

  killed.child.kill('SIGKILL')
  await untilGone(killed.pid)
  await kept.finish()
  assert.partialDeepStrictEqual(await kept.ended, { code: 0, stdout: 'finished\n' })
  assert.deepEqual(await laptop.nodes(), [])
})

test('standalone: the command that a failure prints shows the whole log', async () => {
  using laptop = new Laptop()
  laptop.write(
    'bad.toml',
    'mesh = 1\n[derivation.bad]\nbuilder = "/bin/sh"\nargs = ["-c", "seq 500; exit 3"]\n',
  )
  const failed = await shell(laptop, 'mesh submit --standalone bad.toml')
  assert.equal(failed.code, 1)
  const [, command = ''] = /full log: (.*?) {3}/.exec(failed.stderr) ?? []
  const { stdout } = await succeeds(laptop, command)
  const printed = Array.from({ length: 500 }, (_, at) => `${at + 1}\n`).join('')
  assert.equal(stdout, `${printed}mesh: failed: exit 3 (MESH0401)\n`)
  assert.deepEqual(await laptop.nodes(), [])
})

for (const signal of ['SIGINT', 'SIGKILL', 'SIGHUP'] as const)
  test(`standalone: ${signal} ends the job and the node, and the next command does not resume it`, async () => {
    using laptop = new Laptop()
    const job = await laptop.startJob()
    const node = await laptop.nodePid()
    job.child.kill(signal)
    assert.equal((await job.ended).code, signal === 'SIGINT' ? 130 : -1)
    await Promise.all([untilGone(node), untilGone(job.pid)])
    assert.deepEqual(await laptop.states(), ['cancelled'])
  })

test('standalone: a command starts its node again after kill -9, and gets its result', async () => {
  using laptop = new Laptop()
  const job = await laptop.startJob()
  process.kill(await laptop.nodePid(), 'SIGKILL')
  await job.finish(job.pid)
  assert.partialDeepStrictEqual(await job.ended, { code: 0, stdout: 'finished\n' })
  assert.deepEqual(await laptop.nodes(), [])
})

test('standalone: a command that is killed while its node starts leaves no node', async () => {
  using laptop = new Laptop()
  const { child } = laptop.start('run', '--standalone', '--', 'sleep', '600')
  const node = await until('the node to start', async () => (await laptop.nodes())[0])
  child.kill('SIGKILL')
  await untilGone(node)
})

test('standalone: the compiles of mesh make reach the private node of each run', async () => {
  using laptop = new Laptop()
  using _ = withWarmProcess(laptop)
  for (const [words, compiler] of [
    ['--standalone make', 'cc'],
    ['make --standalone', 'env -i PATH=$(PATH) MESH_WARM=0 cc'],
    ['with -j2 --standalone make', 'MESH_SOCKET=team.sock cc'],
  ]) {
    laptop.write('a.c', `char a[] = "${words}";\n/* ${'a'.repeat(1024)} */\n`)
    await succeeds(laptop, `MESH_DATA=team mesh ${words} -B a.o 'CC=${compiler}'`)
    assert.equal((await lastBuild(laptop)).counts.remote, 1)
    assert.deepEqual(await laptop.nodes(), [])
  }
})

test('standalone: a job that the node cannot run does not wait for other nodes, also after a restart', async () => {
  using laptop = new Laptop()
  for (const run of ['first', 'second']) {
    const missing = await shell(laptop, `mesh run --standalone -- no-such-program-${run}`)
    assert.equal(missing.code, 127, missing.stderr)
    const large = await shell(laptop, 'mesh run --standalone --cpus 64 -- true')
    assert.equal(large.code, 125)
    assert.match(large.stderr, /error\[MESH0301\]: .*cpus >= 64 asked, 2 in all/)
    assert.doesNotMatch(missing.stderr + large.stderr, /restarted|was seen for/)
  }
})

test('standalone: the advice for a damaged node is to delete its cache, and that works', async () => {
  using laptop = new Laptop()
  await succeeds(
    laptop,
    'mesh jobs --standalone; find .cache/mesh/standalone -type f -exec truncate -s 0 {} +',
  )
  const { stderr } = await shell(laptop, 'mesh jobs --standalone')
  const [, advice = 'false'] = /help: it keeps only a cache: (.*)/.exec(stderr) ?? []
  await succeeds(laptop, `${advice} && mesh run --standalone -- true`)
})

test('standalone: errors say why there is no node', async () => {
  using laptop = new Laptop()
  const errorOf = async (command: string) => {
    const { code, stdout, stderr } = await shell(laptop, command)
    return { exit: code, ...problem({ code: Number(code), stdout, stderr }) }
  }
  const missing = await errorOf('mesh run --json --data none -- true')
  assert.equal(missing.exit, 69)
  assert.match(missing.hints.join('\n'), /--standalone/)
  for (const [command, message] of [
    ['MESH_CPUS=many mesh jobs', /^the private node did not start: MESH_CPUS "many"/],
    ['XDG_CACHE_HOME=/dev/null mesh jobs', /^the private node has no directory: ENOTDIR/],
    ['mesh jobs --data d', /^--standalone and --data each choose a node/],
    ['mesh submit -d a.toml', /^--detach does not work with --standalone/],
    ['mesh retry r-a', /^mesh retry does not work with --standalone/],
  ] as const) {
    const error = await errorOf(`${command} --standalone --json`)
    assert.match(error.message, message)
    assert.equal(error.exit, 2)
  }
})

test('standalone: the store has a quota, which MESH_QUOTA changes', async () => {
  using laptop = new Laptop()
  const usage = async (quota: string) =>
    (await succeeds(laptop, `MESH_QUOTA=${quota} ${PROGRAMS}/mesh du --standalone --json`)).stdout
  assert.match(await usage(''), /"quotaBytes":10737418240/)
  assert.doesNotMatch(await usage('none'), /"quotaBytes":\d/)
})

/** Submits jobs that each make one file of `mib` MiB, and returns the error and the outputs that were written. */
async function submitTooMuch(count: number, mib: number) {
  using laptop = new Laptop({ MESH_QUOTA: '20MiB' })
  const jobs = Array.from(
    { length: count },
    (_, at) =>
      `[derivation.j${at}]\nbuilder = "/bin/sh"\nargs = ["-c", "head -c ${mib}M /dev/urandom > $out # ${at}"]\nsealed = false\n`,
  )
  writeFileSync(join(laptop.directory, 'g.mesh.toml'), `mesh = 1\n${jobs.join('')}`)
  const { code, stdout, stderr } = await shell(laptop, 'mesh submit --standalone g.mesh.toml')
  assert.equal(code, 73, stderr)
  assert.match(stderr, /MESH0503[^]*MESH_QUOTA/)
  const written = stdout.split('\n').filter((path) => path.startsWith('result/'))
  for (const path of written)
    assert.equal(statSync(join(laptop.directory, path)).size, mib * 2 ** 20)
  return { stderr, written }
}

test('standalone: a graph that does not fit into MESH_QUOTA fails, and writes the outputs that it has', async () => {
  assert((await submitTooMuch(12, 2)).written.length >= 9)
  for (const [count, mib] of [
    [3, 8],
    [1, 22],
  ] as const) {
    const { stderr, written } = await submitTooMuch(count, mib)
    assert.equal(written.length, count - 1)
    assert.doesNotMatch(stderr, /3 attempts/)
    if (count > 1) assert.match(stderr, /on \S+, .* lacks [\d.]+ MiB .*; r-\w+ holds 16/)
  }
})

test('standalone: sources that the store has in part, and that cannot fit, evict nothing', async () => {
  using laptop = new Laptop({ MESH_QUOTA: '20MiB' })
  const add = (path: string, mib: number) => `head -c ${mib}M /dev/urandom > ${path}`
  await succeeds(laptop, `mkdir tree; ${add('pinned', 8)}; ${add('tree/a', 7)}`)
  await succeeds(
    laptop,
    'mesh pin --standalone $(mesh put --standalone pinned) && mesh put --standalone tree',
  )
  const usage = async () =>
    JSON.parse((await succeeds(laptop, 'mesh du --standalone --json')).stdout).space.usedBytes
  const before = await usage()
  const { code, stderr } = await shell(laptop, `${add('tree/b', 7)}; mesh put --standalone tree`)
  assert.equal(code, 73, stderr)
  assert.match(stderr, /lacks 2\S* MiB for a write of 7/)
  assert.equal(await usage(), before)
})
