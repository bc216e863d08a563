/** A real executor in a temporary directory, and builds on it, for the tests of this folder. */
import assert from 'node:assert/strict'
import { existsSync, readlinkSync } from 'node:fs'
import { mkdir, mkdtemp, readdir, readFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { until } from '../../scripts/cluster.ts'
import { systemClock } from '../../src/base/clock.ts'
import { statOf } from '../../src/proc/process-stat.ts'
import { openExecutor } from '../../src/worker/executor/open-executor.ts'
import type {
  Build,
  BuildOutcome,
  BuildSpec,
  Executor,
  SandboxChoice,
} from '../../src/worker/executor/executor.ts'
import { readHostLayout } from '../../src/worker/sandbox/sandbox-layout.ts'
import { createSandboxDirectory, probeSandbox } from '../../src/worker/sandbox/sandbox.ts'
import { openSpawner } from '../../src/worker/spawner/open-spawner.ts'
import { removeTree } from '../../src/files/threads/remove-job.ts'
import { childrenOf } from '../../src/proc/process-tree.ts'
import { LogDecoder, type LogRecord } from '../../src/wire/logs/log-record.ts'
import { lacksSandbox } from '../support/namespaces.ts'
import { placeHelper } from '../support/programs.ts'
import { sweeperOf } from '../support/sweeper.ts'

const log = { info() {}, warn() {} }

export interface Ran {
  readonly outcome: BuildOutcome
  readonly directory: string
  readonly records: readonly LogRecord[]
  readonly stdout: string
  readonly stderr: string
  readonly notes: string
}

export class Builds implements AsyncDisposable {
  readonly directory: string
  readonly executor: Executor
  #count = 0

  private constructor(directory: string, executor: Executor) {
    this.directory = directory
    this.executor = executor
  }

  static async open({ allowsSandbox = true } = {}): Promise<Builds> {
    const directory = await mkdtemp(join(tmpdir(), 'mesh-build-'))
    placeHelper(directory)
    const executor = await openExecutor({ clock: systemClock(), log }, { directory, allowsSandbox })
    return new Builds(directory, executor)
  }

  get sandbox(): SandboxChoice {
    return this.executor.sandbox
  }

  async start(
    script: string | readonly string[],
    more: Partial<BuildSpec> = {},
  ): Promise<{ build: Build; directory: string }> {
    const attempt = `a-${process.pid}x${this.#count++}`
    const directory = more.directory ?? join(this.directory, attempt)
    if (more.directory === undefined) await mkdir(directory)
    const build = this.executor.start({
      attempt,
      isolation: this.sandbox.method === 'none' ? 'host' : 'namespace',
      directory,
      argv: typeof script === 'string' ? ['/bin/sh', '-c', script] : script,
      env: { PATH: '/usr/bin:/bin', HOME: '/build/home' },
      cwd: '/build/work',
      inputs: [],
      network: false,
      limits: { timeoutMs: 500_000, maxSilentMs: 500_000, maxLogBytes: 1024 * 1024 },
      ...more,
    })
    return { build, directory }
  }

  async run(script: string | readonly string[], more: Partial<BuildSpec> = {}): Promise<Ran> {
    const { build, directory } = await this.start(script, more)
    return readRun(await build.outcome, directory)
  }

  /** Runs a script that must exit 0; its stdout. */
  async output(script: string, more: Partial<BuildSpec> = {}): Promise<string> {
    const ran = await this.run(script, more)
    assert.deepEqual(
      ran.outcome.end,
      { kind: 'exited', code: 0 },
      `${script}\n${ran.stdout}${ran.stderr}`,
    )
    return ran.stdout
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.executor[Symbol.asyncDispose]()
    await removeTree(this.directory)
  }
}

/** Opens the sandbox dependencies of a `RunningBuild` in a data directory. */
export async function openWalls(
  data: string,
  { allowsSandbox = true, clock = systemClock() } = {},
) {
  const directory = await createSandboxDirectory(data)
  const spawner = await openSpawner({ clock, log }, directory)
  const deps = { clock, layout: readHostLayout(directory), spawner: spawner.current }
  const sandbox = await probeSandbox(deps, { directory, allowsSandbox })
  return { ...deps, sandbox, [Symbol.asyncDispose]: () => spawner[Symbol.asyncDispose]() }
}

export async function readRun(outcome: BuildOutcome, directory: string): Promise<Ran> {
  const decoder = new LogDecoder()
  // A build that prints nothing may leave no file.
  const bytes = existsSync(join(directory, 'log'))
    ? await readFile(join(directory, 'log'))
    : Buffer.alloc(0)
  const records = decoder.push(bytes)
  assert.equal(decoder.pendingBytes, 0)
  assert.equal(outcome.logBytes, bytes.byteLength)
  const text = (stream: LogRecord['stream']): string =>
    Buffer.concat(
      records.filter((record) => record.stream === stream).map(({ bytes: part }) => part),
    ).toString('latin1')
  return {
    outcome,
    directory,
    records,
    stdout: text('stdout'),
    stderr: text('stderr'),
    notes: text('mesh'),
  }
}

/** Pids of the processes, of all namespaces, that have this word in their command line. */
export async function processesWith(word: string): Promise<number[]> {
  const found: number[] = []
  for (const name of await readdir('/proc')) {
    if (!/^\d+$/.test(name) || Number(name) === process.pid) continue
    const line = await readFile(`/proc/${name}/cmdline`, 'utf8').catch(() => '')
    if (line.split('\0').includes(word)) found.push(Number(name))
  }
  return found
}

/** The process that starts the builds of a data directory. */
export const spawnerOf = (dataDirectory: string, daemon = process.pid): number | undefined =>
  childrenOf(daemon).find(
    (pid) => readlinkSync(`/proc/${pid}/cwd`) === join(dataDirectory, 'sandbox'),
  )

/** The first process of each build. */
export function firstProcessesOf(spawner: number): number[] {
  const sweeper = sweeperOf(spawner)
  return childrenOf(spawner).filter((pid) => pid !== sweeper)
}

let marks = 0
/** A duration for `sleep` that no other process on this machine has, to find its process by. */
export const uniqueSleep = (): string => `${100_000 + process.pid}.${++marks}`

/** Returns the skip reason for a test that needs the sandbox. */
export const whyNot = ({ sandbox }: Pick<Builds, 'sandbox'>): string =>
  lacksSandbox() || `this machine has no sandbox: ${sandbox.reasons.join('; ')}`

/** Waits for a build's `sleep MARK` that has not left its session, and ends it. So a build takes as long as a test needs. */
export async function endSleep(mark: string): Promise<void> {
  const sleep = await until(`sleep ${mark}`, async () =>
    (await processesWith(mark))
      .map((pid) => statOf(pid))
      .find((stat) => stat?.name === 'sleep' && stat.session !== stat.pid),
  )
  process.kill(sleep.pid, 'SIGKILL')
}
