/** A build in a VM. It waits for the guest's kernel and snapshot, then delegates to the build of QEMU's launcher. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import { takeOwnership } from '../attempt/attempt-directory.ts'
import type { BuildLimits } from '../executor/executor-protocol.ts'
import type {
  Build,
  BuildEnd,
  BuildOutcome,
  BuildSpec,
  IsolationBackend,
} from '../executor/executor.ts'
import { guestOutcome } from './guest-report.ts'
import { guestDiskSizeOf } from './guest-size.ts'
import { BadKernelError } from './kernel-files.ts'
import { VmLaunchError, consumeLauncherReport } from './launches.ts'

/** The build spec of QEMU's launcher. The files that it names are kept until it is disposed. */
export interface PreparedVmLaunch extends Disposable {
  readonly spec: BuildSpec
}

type Prepare = (signal: AbortSignal) => Promise<PreparedVmLaunch>

export class GuestBuild implements Build {
  readonly outcome: Promise<BuildOutcome>
  readonly #spec: BuildSpec
  readonly #abort = new AbortController()
  /** The latest command of each kind that arrived before the launcher started. */
  readonly #orders = new Map<string, (build: Build) => void>()
  readonly #listeners: ((sizeBytes: number) => void)[] = []
  #launcher: Build | undefined

  constructor(sandbox: IsolationBackend, spec: BuildSpec, prepare: Prepare) {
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
  /** Changes the VM's share of the host's CPUs. The guest's CPU count stays the same. */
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

  async #run(sandbox: IsolationBackend, prepare: Prepare): Promise<BuildOutcome> {
    const { directory, guest, store } = this.#spec
    using launcher = await prepare(this.#abort.signal)
    this.#abort.signal.throwIfAborted()
    const build = (this.#launcher = sandbox.start(launcher.spec))
    build.onLog((sizeBytes) => this.#logGrew(sizeBytes))
    for (const give of this.#orders.values()) give(build)
    const outcome = await build.outcome
    if (store !== undefined) await takeOwnership(join(directory, 'out'), { ownerRuns: true })
    return guestOutcome(outcome, await consumeLauncherReport(directory), {
      isOwnKernel: guest?.kernel.kind === 'own',
      diskLimitBytes: guestDiskSizeOf(this.#spec).limitBytes,
    })
  }

  /** Returns the outcome of a failed launch, and writes the boot log as the build's log. */
  async #failed(failure: unknown): Promise<BuildOutcome> {
    const log = failure instanceof VmLaunchError ? failure.log : new Uint8Array()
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
    if (error instanceof VmLaunchError && error.end.kind === 'crashed') return error.end
    if (error instanceof BadKernelError && this.#spec.guest?.kernel.kind === 'tree')
      return { kind: 'crashed', message: `its kernel cannot be booted: ${error.message}` }
    return { kind: 'infrastructure', message: messageOf(error) }
  }
}
