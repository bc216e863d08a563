/** Pausing a build with signals where there is no cgroup freezer. Its timeouts are paused too. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { mkdir, mkdtemp, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { RunningBuild } from '../../../src/worker/running/running-build.ts'
import { allProcesses, readUnlessExited } from '../../../src/proc/process-stat.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { placeHelper } from '../../support/programs.ts'
import { openWalls, readRun } from '../builds.ts'
import { removeTree } from '../../../src/files/threads/remove-job.ts'
import { lacks } from '../../support/needs.ts'

/** Must be unique across concurrent tests, since leftover processes are found by attempt ID. */
const ATTEMPT = `a-${process.pid}`
const MINUTES_10 = 600_000
const ROUNDS = `until [ -e go ]; do echo round of ${ATTEMPT}; sleep 0.02; done`

/** The system clock with an adjustable offset. */
class MovedClock implements Clock {
  readonly #system = systemClock()
  aheadMs = 0
  nowMs = (): number => this.#system.nowMs() + this.aheadMs
  wallMs = (): number => this.#system.wallMs() + this.aheadMs
  setTimer: Clock['setTimer'] = (delayMs, fire) => this.#system.setTimer(delayMs, fire)
}

interface Trial {
  readonly build: RunningBuild
  readonly clock: MovedClock
  readonly directory: string
  /** Size of the build's log in bytes. */
  logged: number
}

async function trial(
  isolation: 'host' | 'namespace',
  use: (trial: Trial) => Promise<void>,
): Promise<'done' | 'no sandbox'> {
  const data = await mkdtemp(join(tmpdir(), 'mesh-pause-'))
  const clock = new MovedClock()
  try {
    placeHelper(data)
    await using walls = await openWalls(data, { allowsSandbox: isolation !== 'host', clock })
    if (isolation === 'namespace' && walls.sandbox.method === 'none') return 'no sandbox'
    const directory = join(data, ATTEMPT)
    await mkdir(directory)
    const build = new RunningBuild(
      walls,
      {
        attempt: ATTEMPT,
        isolation,
        directory,
        argv: ['/bin/sh', '-c', ROUNDS],
        env: { PATH: '/usr/bin:/bin' },
        cwd: '/build/work',
        inputs: [],
        network: false,
        limits: { timeoutMs: MINUTES_10, maxSilentMs: MINUTES_10, maxLogBytes: 64 * 1024 * 1024 },
      },
      (sizeBytes) => (one.logged = sizeBytes),
    )
    const one: Trial = { build, clock, directory, logged: 0 }
    try {
      await use(one)
    } finally {
      build.cancel()
      await build.outcome
    }
    return 'done'
  } finally {
    await removeTree(data)
  }
}

/** Throws if the build ends instead. */
async function untilGrown(one: Trial): Promise<void> {
  const before = one.logged
  let end: unknown
  void one.build.outcome.then((outcome) => (end = outcome))
  await until('the log to grow', async () => {
    assert.equal(end, undefined, `the build ended: ${JSON.stringify(end)}`)
    return one.logged > before || undefined
  })
}

/** A shell that is stopped between `vfork` and its child's `exec` stays in state D, and the child is in state T. */
const untilStopped = (): Promise<true> =>
  until('the shell of the build to be stopped', async () => {
    const states = allProcesses()
      .filter(({ name, pid }) => name === 'sh' && commandOf(pid)?.includes(ROUNDS) === true)
      .map(({ state }) => state)
    return (states.includes('T') && !states.includes('R')) || undefined
  })

const commandOf = (pid: number): string | undefined =>
  readUnlessExited(() => readFileSync(`/proc/${pid}/cmdline`, 'utf8'))

for (const isolation of ['host', 'namespace'] as const)
  test(`pause: a paused ${isolation} build does not time out, and resumes`, async (t) => {
    const result = await trial(isolation, async (one) => {
      const { build, clock, directory } = one
      await untilGrown(one)
      build.freeze(true)
      await untilStopped()
      clock.aheadMs += 10 * MINUTES_10
      build.freeze(false)
      await untilGrown(one)
      await writeFile(join(directory, 'work', 'go'), '')
      const { end, usage } = await build.outcome
      assert.deepEqual(end, { kind: 'exited', code: 0 })
      assert.ok(usage.wallMs < MINUTES_10, `${usage.wallMs} ms`)
      const notes = (await readRun(await build.outcome, directory)).notes
      assert.match(notes, /^note: it stands still, .*\nnote: it goes on\n$/)
    })
    if (result === 'no sandbox') t.skip(lacks('cc') || lacksSandbox() || 'no sandbox works')
  })

for (const isolation of ['host', 'namespace'] as const)
  test(`pause: a paused ${isolation} build can be cancelled`, async (t) => {
    const result = await trial(isolation, async (one) => {
      await untilGrown(one)
      one.build.freeze(true)
      one.build.cancel()
      assert.deepEqual((await one.build.outcome).end, { kind: 'cancelled' })
    })
    if (result === 'no sandbox') t.skip(lacks('cc') || lacksSandbox() || 'no sandbox works')
  })
