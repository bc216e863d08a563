/** The interface of a build's first process, sandboxed (sandboxed-process.ts) or not (unsandboxed-process.ts). */
import type { ChildProcess } from 'node:child_process'
import { hasCode, messageOf } from '../../base/errors.ts'
import type { Usage } from '../../wire/jobs/result.ts'
import type { BuildEnd, BuildSpec } from '../executor/executor-protocol.ts'
import type { BuildCgroup } from '../cgroups/build-group.ts'
import type { JobserverLaunchSettings } from '../jobserver/build-jobs.ts'

/** How a build ended, and the resource usage that its process reported. */
export interface BuildExitSummary {
  readonly end: BuildEnd
  readonly usage: Pick<Usage, 'cpuMs' | 'maxRssBytes'>
}

export const NO_USAGE: BuildExitSummary['usage'] = { cpuMs: 0, maxRssBytes: 0 }

export interface ProcessEnd {
  readonly code: number | null
  readonly signal: string | null
  /** Set if the process could not be started. */
  readonly error?: unknown
}

export interface BuildProcess {
  /** Undefined if the process could not be started; `ended` then has the error. */
  readonly pid: number | undefined
  /** Resolves when the process has exited and its pipes are closed. Never rejects. */
  readonly ended: Promise<ProcessEnd>
  /** Lets the waiting process execute the builder. Call once limits and accounting are in place. */
  readonly release: () => void
  /** Whether the process was already in the build's cgroups when it started. */
  readonly isGrouped?: boolean
  /** Whether the process is PID 1 of the build's namespace. Otherwise PID 1, if any, is its child. */
  readonly isInit?: boolean
  /** Interprets the exit of a build that mesh did not kill. */
  judge(ended: ProcessEnd, stderrTail: string): BuildExitSummary
}

export interface StartOptions {
  readonly control: JobserverLaunchSettings | undefined
  readonly cgroup: BuildCgroup | undefined
}

/** Starts the process of one build and logs its output. */
export interface BuildLauncher extends AsyncDisposable {
  readonly sizeBytes: number
  readonly stderrTail: string
  limit(sizeBytesMax: number): void
  /** Writes a line of mesh itself into the log. */
  note(line: string): void
  /** Starts the process; call at most once. Pass its errors to `startFailure`. */
  start(options: StartOptions): Promise<BuildProcess>
  /** Waits until all output of the finished build is in the log. */
  drain(): Promise<void>
}

export function waitForProcessEnd(child: ChildProcess): Promise<ProcessEnd> {
  return new Promise((resolve) => {
    child.once('error', (error) => {
      if (child.pid === undefined) resolve({ code: null, signal: null, error })
    })
    child.once('close', (code, signal) => resolve({ code, signal }))
  })
}

/** Converts a spawn error to a `BuildEnd`. For sandboxed builds, the sandbox reports a missing builder itself. */
export function startFailure({ isolation, argv }: BuildSpec, error: unknown): BuildEnd {
  const isPlain = isolation === 'host'
  if (isPlain && hasCode(error, 'ENOENT', 'EACCES', 'ENOEXEC', 'ENOTDIR', 'E2BIG', 'ELOOP'))
    return {
      kind: 'builder-not-found',
      message: `${argv[0]}: ${messageOf(error)}`,
      isAbsent: hasCode(error, 'ENOENT'),
    }
  return { kind: 'infrastructure', message: `starting the build: ${messageOf(error)}` }
}
