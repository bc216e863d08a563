/** The executor interface: starts, limits and monitors the builds of one data directory, and reaps their processes. */
import type { Clock } from '../../base/clock.ts'
import type {
  BuildLimits,
  BuildOutcome,
  BuildSpec,
  Controls,
  SandboxChoice,
} from './executor-protocol.ts'

export type {
  BuildEnd,
  BuildInput,
  BuildOutcome,
  BuildSpec,
  SandboxChoice,
} from './executor-protocol.ts'

/** What the executor logs with: a child of the daemon's pino logger. */
export interface ExecutorLog {
  info(fields: object, message: string): void
  warn(fields: object, message: string): void
}

export interface ExecutorDeps {
  readonly clock: Clock
  readonly log: ExecutorLog
}

export interface Build {
  /** Never rejects. Then outputs are at `<directory>/out/NAME`, ours, and no process of the build is alive. */
  readonly outcome: Promise<BuildOutcome>
  cancel(): void
  setLimits(limits: BuildLimits): void
  /** Processors that it should use from now on. */
  setJobs(jobs: number, options?: { readonly isHard: boolean }): void
  /** Stops it where it stands, or lets it go on; its limits of time stand still meanwhile. */
  freeze(isFrozen: boolean): void
  /** Called when the spool file grew to `sizeBytes`. */
  onLog(listener: (sizeBytes: number) => void): void
}

/** Isolates builds in one way or several: as plain processes, in a sandbox, or in virtual machines. */
export interface Isolator {
  start(spec: BuildSpec): Build
}

export interface Executor extends Isolator, AsyncDisposable {
  readonly sandbox: SandboxChoice
  readonly controls: Controls
}
