/** A build in a virtual machine: it waits for the kernel and the snapshot of its guest, then is the build of its launcher. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import { takeOwnership } from '../attempt/attempt-directory.ts'
import type { BuildLimits } from '../executor/executor-protocol.ts'
import type { Build, BuildEnd, BuildOutcome, BuildSpec, Isolator } from '../executor/executor.ts'
import { guestOutcome } from './guest-report.ts'
import { diskOf } from './guest-size.ts'
import { BadKernel } from './kernel-files.ts'
import { LaunchFailed, takeReport } from './launches.ts'

/** The files that it names stay until it is disposed of. */
export interface Launcher extends Disposable {
  readonly spec: BuildSpec
}

type Prepare = (signal: AbortSignal) => Promise<Launcher>

export class GuestBuild implements Build {
  readonly outcome: Promise<BuildOutcome>
  readonly #spec: BuildSpec
  readonly #abort = new AbortController()
  /** The last order of each kind that came before the launcher ran. */
  readonly #orders = new Map<string, (build: Build) => void>()
  readonly #listeners: ((sizeBytes: number) => void)[] = []
  #launcher: Build | undefined

  constructor(sandbox: Isolator, spec: BuildSpec, prepare: Prepare) {
    this.#spec = spec
    this.outcome = this.#run(sandbox, prepare).catch((error: unknown) => this.#failed(error))
  }

  cancel(): void {
    this.#abort.abort()
    this.#launcher?.cancel()
  }
  setLimits(limits: BuildLimits): void {
    this.#order('limits', (build) => build.setLimits(limits))
  }
  /** The guest keeps its CPUs; this changes the share that they get of the machine. */
  setJobs(jobs: number, options?: { readonly isHard: boolean }): void {
    this.#order('jobs', (build) => build.setJobs(jobs, options))
  }
  freeze(isFrozen: boolean): void {
    this.#order('freeze', (build) => build.freeze(isFrozen))
  }
  onLog(listener: (sizeBytes: number) => void): void {
    this.#listeners.push(listener)
  }

  #order(kind: string, give: (build: Build) => void): void {
    if (this.#launcher === undefined) this.#orders.set(kind, give)
    else give(this.#launcher)
  }

  #logGrew(sizeBytes: number): void {
    for (const listener of this.#listeners) listener(sizeBytes)
  }

  async #run(sandbox: Isolator, prepare: Prepare): Promise<BuildOutcome> {
    const { directory, guest, store } = this.#spec
    using launcher = await prepare(this.#abort.signal)
    this.#abort.signal.throwIfAborted()
    const build = (this.#launcher = sandbox.start(launcher.spec))
    build.onLog((sizeBytes) => this.#logGrew(sizeBytes))
    for (const give of this.#orders.values()) give(build)
    const outcome = await build.outcome
    if (store !== undefined) await takeOwnership(join(directory, 'out'), { ownerRuns: true })
    return guestOutcome(outcome, await takeReport(directory), {
      isOwnKernel: guest?.kernel.kind === 'own',
      diskLimitBytes: diskOf(this.#spec).limitBytes,
    })
  }

  /** The log of a boot that has failed becomes that of the build. */
  async #failed(failure: unknown): Promise<BuildOutcome> {
    const log = failure instanceof LaunchFailed ? failure.log : new Uint8Array()
    const path = join(this.#spec.directory, 'log')
    const logBytes = await writeFile(path, log, { flag: 'wx', mode: 0o600 }).then(
      () => log.byteLength,
      () => 0,
    )
    if (logBytes > 0) this.#logGrew(logBytes)
    return { end: this.#endOf(failure), usage: { wallMs: 0, cpuMs: 0, maxRssBytes: 0 }, logBytes }
  }

  #endOf(error: unknown): BuildEnd {
    if (this.#abort.signal.aborted) return { kind: 'cancelled' }
    if (error instanceof LaunchFailed && error.end.kind === 'crashed') return error.end
    if (error instanceof BadKernel && this.#spec.guest?.kernel.kind === 'tree')
      return { kind: 'crashed', message: `its kernel cannot be booted: ${error.message}` }
    return { kind: 'infrastructure', message: messageOf(error) }
  }
}
