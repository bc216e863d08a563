/**
 * The daemon's side of the executor that runs builds in a second Node process.
 *
 * If that process dies, its builds fail with an infrastructure error, their processes are killed, and it is restarted.
 */
import { type ChildProcessByStdio } from 'node:child_process'
import { getCompileCacheDir } from 'node:module'
import { dirname, extname, join } from 'node:path'
import type { Readable, Writable } from 'node:stream'
import type { Clock, Timer } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { spawnPiped } from '../../io/process/spawn-piped.ts'
import { removeCredentials } from '../credentials/credential-files.ts'
import {
  decodeReport,
  encodeLine,
  LineDecoder,
  whyCannotStartBuild,
  type BuildLimits,
  type BuildOutcome,
  type BuildSpec,
  type CgroupSupport,
  type ExecutorCommand,
  type ExecutorReport,
  type SandboxChoice,
  type ForbiddenSandboxMethods,
} from './executor-protocol.ts'
import type { Build, Executor, ExecutorDeps, ExecutorLog } from './executor.ts'
import { killAttemptOrphans } from './orphans.ts'
import { SEARCH_PATH } from '../../io/fs/tool-path.ts'
import type { BuildCapacity } from '../throttle/compiler-plan.ts'
import type { MeasuredLoad } from '../throttle/load-meter.ts'

const RESTART_FIRST_MS = 100
const RESTART_MAX_MS = 10_000
/** Maximum tries for the initial start of the executor process, which the daemon waits for. */
const FIRST_STARTS_MAX = 5
/** How long the process may take to kill its builds after it was told to stop. */
const STOP_MS = 10_000
const STDERR_CHARS_MAX = 2000

interface ExecutorPlace {
  readonly directory: string
  readonly forbid: ForbiddenSandboxMethods
  readonly program: string | undefined
}

/** The executor's entry point. It has this file's extension, to work both from source and from dist/. */
const PROGRAM = join(import.meta.dirname, `executor-process${extname(import.meta.filename)}`)

/** Starts the executor process and waits for its sandbox probe. Throws MESH0505. */
export async function openProcessExecutor(
  deps: ExecutorDeps,
  options: ExecutorPlace,
): Promise<Executor> {
  const executor = new ProcessExecutor(deps, options)
  await executor.ready
  return executor
}

class ActiveBuild implements Build {
  readonly spec: BuildSpec
  readonly outcome: Promise<BuildOutcome>
  readonly finish: (outcome: BuildOutcome) => void
  readonly #order: (order: ExecutorCommand) => void
  readonly #listeners: ((sizeBytes: number) => void)[] = []
  isSent = false
  limits: BuildLimits
  jobs: number | undefined
  isHard: boolean | undefined
  isFrozen = false
  logBytes = 0
  loadListener: ((load: MeasuredLoad) => void) | undefined

  constructor(spec: BuildSpec, order: (order: ExecutorCommand) => void) {
    const { promise, resolve } = Promise.withResolvers<BuildOutcome>()
    this.spec = spec
    this.limits = spec.limits
    this.jobs = spec.jobs
    this.isHard = spec.isHard
    this.outcome = promise
    this.finish = resolve
    this.#order = order
  }

  cancel(): void {
    if (this.isSent) this.#order({ type: 'cancel', attempt: this.spec.attempt })
    else this.finish(ended(this, { kind: 'cancelled' }))
  }

  setLimits(limits: BuildLimits): void {
    this.limits = limits
    if (this.isSent) this.#order({ type: 'limits', attempt: this.spec.attempt, limits })
  }

  setJobs(jobs: number, { isHard } = { isHard: this.isHard === true }): void {
    if (jobs === this.jobs && isHard === (this.isHard === true)) return
    this.jobs = jobs
    this.isHard = isHard
    if (this.isSent) this.#order({ type: 'jobs', attempt: this.spec.attempt, jobs, isHard })
  }

  freeze(isFrozen: boolean): void {
    if (isFrozen === this.isFrozen) return
    this.isFrozen = isFrozen
    if (this.isSent) this.sendFreeze()
  }

  sendFreeze(): void {
    this.#order({ type: 'freeze', attempt: this.spec.attempt, isFrozen: this.isFrozen })
  }

  onLog(listener: (sizeBytes: number) => void): void {
    this.#listeners.push(listener)
  }

  onLoad(listener: (load: MeasuredLoad) => void): void {
    this.loadListener = listener
  }

  grew(sizeBytes: number): void {
    this.logBytes = sizeBytes
    for (const listener of this.#listeners) listener(sizeBytes)
  }
}

class ProcessExecutor implements Executor {
  readonly ready: Promise<void>
  readonly throttle = {
    canPause: true,
    setCapacity: (capacity: BuildCapacity): void => {
      this.#capacity = capacity
      if (this.#isReady) this.#send({ type: 'capacity', ...capacity })
    },
  }
  #capacity: BuildCapacity | undefined
  readonly #clock: Clock
  readonly #log: ExecutorLog
  readonly #program: string
  readonly #argument: string
  readonly #directory: string
  readonly #builds = new Map<string, ActiveBuild>()
  readonly #firstReady = Promise.withResolvers<void>()
  #child: ChildProcessByStdio<Writable, Readable, Readable> | undefined
  #sandbox: SandboxChoice | undefined
  #cgroupSupport: CgroupSupport = { of: {}, reasons: [], isSecure: false }
  #isReady = false
  #isClosing = false
  #failures = 0
  #restart: Timer | undefined
  #exited: Promise<void> = Promise.resolve()

  constructor(deps: ExecutorDeps, { directory, forbid, program = PROGRAM }: ExecutorPlace) {
    this.#clock = deps.clock
    this.#log = deps.log
    this.#program = program
    this.#directory = directory
    this.#argument = JSON.stringify({ directory, forbid })
    this.ready = this.#firstReady.promise
    this.#launch()
  }

  get sandbox(): SandboxChoice {
    if (this.#sandbox === undefined)
      throw new MeshError('MESH0001', 'the executor is used before it is ready')
    return this.#sandbox
  }

  get cgroupSupport(): CgroupSupport {
    return this.#cgroupSupport
  }

  start(spec: BuildSpec): Build {
    const build = new ActiveBuild(spec, (order) => this.#send(order))
    const { attempt } = spec
    const refusal = whyCannotStartBuild(spec, { isClosing: this.#isClosing, running: this.#builds })
    if (refusal !== undefined) {
      build.finish(
        ended(build, { kind: 'infrastructure', message: `attempt ${attempt}: ${refusal}` }),
      )
      return build
    }
    this.#builds.set(attempt, build)
    void build.outcome.then(() => this.#builds.delete(attempt))
    if (this.#isReady) this.#sendStart(build)
    return build
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosing = true
    this.#restart?.cancel()
    const child = this.#child
    child?.stdin.end()
    const deadline = this.#clock.setTimer(STOP_MS, () => child?.kill('SIGKILL'))
    await this.#exited
    deadline.cancel()
  }

  #launch(): void {
    try {
      this.#spawn()
    } catch (error) {
      this.#exited = this.#onExit(messageOf(error), { isKilled: false })
    }
  }

  #spawn(): void {
    // Sharing our compile cache halves the startup time. Node appends a subdirectory for its version.
    const compiled = getCompileCacheDir()
    const child = spawnPiped(process.execPath, [this.#program, this.#argument], {
      env: {
        PATH: SEARCH_PATH,
        ...(compiled === undefined ? {} : { NODE_COMPILE_CACHE: dirname(compiled) }),
      },
      // Only the daemon should receive a ^C from its terminal.
      detached: true,
    })
    this.#child = child
    const lines = new LineDecoder()
    let stderr = ''
    child.stderr.setEncoding('utf8').on('data', (piece: string) => {
      stderr = (stderr + piece).slice(-STDERR_CHARS_MAX)
    })
    child.stdout.setEncoding('utf8').on('data', (piece: string) => {
      try {
        for (const line of lines.push(piece)) this.#handle(decodeReport(line))
      } catch (error) {
        stderr += messageOf(error)
        child.kill('SIGKILL')
      }
    })
    this.#exited = new Promise((resolve) => {
      child.once('error', (error) => {
        stderr += messageOf(error)
      })
      child.once('close', (code, signal) => {
        resolve(
          this.#onExit(
            `the executor process ended with ${code ?? signal}${stderr === '' ? '' : `: ${stderr.trim()}`}`,
            { isKilled: signal !== null },
          ),
        )
      })
    })
  }

  #handle(report: ExecutorReport): void {
    switch (report.type) {
      case 'ready':
        this.#sandbox = report.sandbox
        this.#cgroupSupport = report.controls
        this.#isReady = true
        this.#failures = 0
        this.#firstReady.resolve()
        if (this.#capacity !== undefined) this.throttle.setCapacity(this.#capacity)
        for (const build of this.#builds.values()) this.#sendStart(build)
        return
      case 'load':
        this.throttle.canPause = report.canPause
        this.#builds.get(report.attempt)?.loadListener?.(report.load)
        return
      case 'log':
        this.#builds.get(report.attempt)?.grew(report.sizeBytes)
        return
      case 'end':
        this.#builds.get(report.attempt)?.finish(report.outcome)
    }
  }

  async #onExit(message: string, { isKilled }: { readonly isKilled: boolean }): Promise<void> {
    this.#isReady = false
    this.#child = undefined
    const lost = [...this.#builds.values()].filter((build) => build.isSent)
    for (const build of lost) {
      const left = await killAttemptOrphans(this.#clock, this.#directory, build.spec)
      if (left > 0)
        this.#log.warn(
          { attempt: build.spec.attempt, left },
          'processes of a build could not be killed',
        )
      await removeCredentials(build.spec).catch((err: unknown) =>
        this.#log.warn({ err, attempt: build.spec.attempt }, 'credentials could not be removed'),
      )
      build.finish(ended(build, { kind: 'infrastructure', message }))
    }
    // Retry the initial start only if the process was killed. Other failures are reported at once.
    if (this.#sandbox === undefined && (!isKilled || this.#failures + 1 >= FIRST_STARTS_MAX)) {
      this.#isClosing = true
      this.#firstReady.reject(new MeshError('MESH0505', message))
    }
    if (this.#isClosing) {
      for (const build of this.#builds.values())
        build.finish(ended(build, { kind: 'infrastructure', message: 'the executor is stopping' }))
      return
    }
    const delayMs = Math.min(RESTART_FIRST_MS * 2 ** this.#failures, RESTART_MAX_MS)
    this.#failures = Math.min(this.#failures + 1, 20)
    this.#log.warn({ message, lost: lost.length, delayMs }, 'executor process died')
    this.#restart = this.#clock.setTimer(delayMs, () => this.#launch())
  }

  #sendStart(build: ActiveBuild): void {
    build.isSent = true
    const { limits, jobs, isHard } = build
    this.#send({ type: 'start', spec: { ...build.spec, limits, jobs, isHard } })
    if (build.isFrozen) build.sendFreeze()
  }

  #send(order: ExecutorCommand): void {
    this.#child?.stdin.write(encodeLine(order))
  }
}

function ended(build: ActiveBuild, end: BuildOutcome['end']): BuildOutcome {
  return { end, usage: { wallMs: 0, cpuMs: 0, maxRssBytes: 0 }, logBytes: build.logBytes }
}
