/** Processes left by a killed executor are killed, and unrelated processes are not. */
import assert from 'node:assert/strict'
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { readBuildRecords, writeBuildRecord } from '../../../src/worker/executor/build-records.ts'
import { openExecutor } from '../../../src/worker/executor/open-executor.ts'
import { killAllOrphans } from '../../../src/worker/executor/orphans.ts'
import { liveStatOf } from '../../../src/proc/process-stat.ts'
import { killProcess } from '../../../src/proc/signal-processes.ts'
import { processesWith, spawnerOf, uniqueSleep } from '../builds.ts'

const clock = systemClock()

/** A data directory, and processes that are ended with the test. */
function openDesk(t: TestContext): {
  readonly directory: string
  readonly start: (script: string) => Promise<ChildProcess & { readonly pid: number }>
} {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-orphans-'))
  const children: ChildProcess[] = []
  t.after(() => {
    for (const { pid } of children) if (pid !== undefined) killProcess(-pid)
    rmSync(directory, { recursive: true })
  })
  return {
    directory,
    async start(script) {
      // Like an unsandboxed build: its own session, and here an empty environment.
      const child = spawn('/bin/sh', ['-c', `echo up; ${script}`], {
        stdio: ['ignore', 'pipe', 'ignore'],
        env: {},
        detached: true,
      })
      children.push(child)
      await once(child.stdout, 'data')
      const { pid } = child
      assert(pid !== undefined)
      return Object.assign(child, { pid })
    },
  }
}

const record = (directory: string, pid: number): void =>
  writeBuildRecord(directory, {
    attempt: 'a-1',
    directory: join(directory, 'a-1'),
    pid,
    groups: {},
  })

function changeRecord(directory: string, change: Record<string, unknown>): void {
  const path = join(directory, 'sandbox', 'running', 'a-1')
  writeFileSync(path, JSON.stringify({ ...JSON.parse(readFileSync(path, 'utf8')), ...change }))
}

test("orphans: a build's process tree is killed even if its environment is empty", async (t) => {
  const { directory, start } = openDesk(t)
  const mark = uniqueSleep()
  const first = await start(`sleep ${mark} & (sleep ${mark} &) ; setsid sleep ${mark} & wait`)
  await until('all are up', async () => (await processesWith(mark)).length === 3)
  record(directory, first.pid)
  assert.equal(await killAllOrphans(clock, directory), 0)
  assert.deepEqual(await processesWith(mark), [])
  assert.deepEqual(readBuildRecords(directory), [])
})

test('orphans: an unrelated process that reused the PID is not killed', async (t) => {
  const { directory, start } = openDesk(t)
  const mark = uniqueSleep()
  const stranger = await start(`sleep ${mark}`)
  await until('it is up', async () => (await processesWith(mark)).length >= 1)
  const facts = liveStatOf(stranger.pid)
  assert(facts !== undefined)
  const bootOf = (): unknown => readBuildRecords(directory)[0]?.boot
  for (const change of [
    { startTicks: facts.startTicks - 1 },
    { startTicks: facts.startTicks + 1 },
    { boot: '00000000-0000-0000-0000-000000000000' },
  ]) {
    record(directory, stranger.pid)
    changeRecord(directory, change)
    assert.equal(typeof bootOf(), 'string')
    assert.equal(await killAllOrphans(clock, directory), 0)
    assert.deepEqual(readBuildRecords(directory), [], 'and nobody looks again')
    assert.notEqual(liveStatOf(stranger.pid), undefined)
    assert.equal((await processesWith(mark)).length >= 1, true)
  }
  // The unmodified record does kill the process.
  record(directory, stranger.pid)
  await killAllOrphans(clock, directory)
  await until('it is gone', () => liveStatOf(stranger.pid) === undefined)
})

test("orphans: an unrelated process working in an attempt's directory is not killed", async (t) => {
  const { directory, start } = openDesk(t)
  const attempt = join(directory, 'a-1')
  mkdirSync(attempt)
  const visitor = await start(`cd ${attempt}; exec 3> file; sleep ${uniqueSleep()}`)
  const build = await start(`exit 0`)
  if (liveStatOf(build.pid) !== undefined) record(directory, build.pid)
  assert.equal(await killAllOrphans(clock, directory), 0)
  assert.notEqual(liveStatOf(visitor.pid), undefined)
})

test("orphans: truncated records of a build's processes are discarded", async (t) => {
  const { directory } = openDesk(t)
  const running = join(directory, 'sandbox', 'running')
  mkdirSync(running, { recursive: true })
  writeFileSync(join(running, 'a-2'), '{"attempt":"a-2","dire')
  writeFileSync(join(running, 'a-3'), '{"attempt":"a-3","pid":1}')
  assert.equal(await killAllOrphans(clock, directory), 0)
  assert.deepEqual(readdirSync(running), [])
})

test('orphans: daemonized processes with an empty environment are killed through their cgroup @root', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-orphans-'))
  const mark = uniqueSleep()
  const daemon = spawn(
    process.execPath,
    [join(import.meta.dirname, 'doomed-daemon.ts'), directory, mark, 'fleeing'],
    { stdio: ['pipe', 'pipe', 'inherit'] },
  )
  t.after(async () => {
    daemon.kill('SIGKILL')
    for (const pid of await processesWith(mark)) killProcess(pid)
  })
  let said = ''
  daemon.stdout.on('data', (bytes: Buffer) => (said += bytes.toString()))
  await until('its builds run', () => said.includes('running'))
  await until('they have fled', async () => (await processesWith(mark)).length >= 2)
  const executor = spawnerOf(directory, daemon.pid)
  assert(executor !== undefined)
  daemon.kill('SIGSTOP') // so that it cannot clean up
  process.kill(executor, 'SIGKILL')
  daemon.kill('SIGKILL')
  {
    await using next = await openExecutor({ clock, log: { info() {}, warn() {} } }, { directory })
    if (next.cgroupSupport.of.kill === undefined) {
      t.skip('no control group can be made here, and nothing else holds such a process')
    } else assert.deepEqual(await processesWith(mark), [])
    assert.deepEqual(readBuildRecords(directory), [])
  }
  rmSync(directory, { recursive: true })
})
