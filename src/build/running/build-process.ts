/**
 * What a build's first process is to those who wait for it, whether there are walls around it
 * (sealed-process.ts) or not (plain-process.ts).
 */
import type { ChildProcess } from 'node:child_process'
import { hasCode, messageOf } from '../../base/errors.ts'
import type { Usage } from '../../wire/jobs/result.ts'
import type { BuildEnd, BuildSpec } from '../executor/executor-protocol.ts'
import type { BuildGroup } from '../cgroups/build-group.ts'
import type { StartControl } from '../jobserver/build-jobs.ts'

/** How a build went, and what it used of what its own process can tell. */
export interface BuildRun {
  readonly end: BuildEnd
  readonly usage: Pick<Usage, 'cpuMs' | 'maxRssBytes'>
}

export const NO_USAGE: BuildRun['usage'] = { cpuMs: 0, maxRssBytes: 0 }

export interface ProcessEnd {
  readonly code: number | null
  readonly signal: string | null
  /** It could not be started. */
  readonly error?: unknown
}

export interface BuildProcess {
  /** Undefined where it could not be started: `ended` tells why. */
  readonly pid: number | undefined
  /** Its pipes are closed then, too. Never rejects. */
  readonly ended: Promise<ProcessEnd>
  /** Lets it become the build, once its processes are limited and counted. */
  readonly release: () => void
  /** The process was in the control groups of the build before its first step. */
  readonly isGrouped?: boolean
  /** The process is the first of the pid namespace of the build. Otherwise that is its child, if there is one. */
  readonly isInit?: boolean
  /** How the build ended where nobody ended it; `stderrTail` is the last that it wrote there. */
  judge(ended: ProcessEnd, stderrTail: string): BuildRun
}

export interface StartOptions {
  readonly control: StartControl | undefined
  readonly group: BuildGroup | undefined
}

/** Starts the process of one build, and keeps in the log what it writes. */
export interface BuildLaunch extends AsyncDisposable {
  /** Size of the log. */
  readonly sizeBytes: number
  readonly stderrTail: string
  limit(sizeBytesMax: number): void
  /** Writes a line of mesh itself into the log. */
  note(line: string): void
  /** To be called once, or not at all. Throws what `startFailure` explains. */
  start(options: StartOptions): Promise<BuildProcess>
  /** After the end of the build: until all that it wrote is in the log. */
  drain(): Promise<void>
}

export function endOf(child: ChildProcess): Promise<ProcessEnd> {
  return new Promise((resolve) => {
    child.once('error', (error) => {
      if (child.pid === undefined) resolve({ code: null, signal: null, error })
    })
    child.once('close', (code, signal) => resolve({ code, signal }))
  })
}

/** What is said of a build whose process could not be started. Of a sealed one its sandbox finds the builder. */
export function startFailure({ isolation, argv }: BuildSpec, error: unknown): BuildEnd {
  const isPlain = isolation === 'host'
  if (isPlain && hasCode(error, 'ENOENT', 'EACCES', 'ENOEXEC', 'ENOTDIR', 'E2BIG', 'ELOOP'))
    return { kind: 'builder-not-found', message: `${argv[0]}: ${messageOf(error)}` }
  return { kind: 'infrastructure', message: `starting the build: ${messageOf(error)}` }
}
