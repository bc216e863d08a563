/**
 * Job control for the builds of one executor: each gets a jobserver in its control directory, one pool moves tokens
 * between them, and a build that uses more CPUs than it was given gets a note in its log.
 *
 * A sandboxed build cannot write to that directory, so the directory and its jobserver are reused for the next one.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Clock, Timer } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import { SOCKET_PATH_BYTES_MAX } from '../../jobserver/count-socket.ts'
import { writeJobsFile } from '../../jobserver/jobs-file.ts'
import {
  FIFO_NAME,
  Jobserver,
  SOCKET_NAME,
  type JobserverBuildOptions,
} from '../../jobserver/jobserver.ts'
import { TokenPool } from '../../jobserver/token-pool.ts'
import { unsandboxedPath } from '../attempt/attempt-directory.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import type { PipePool } from '../executor/pipe-pool.ts'
import { CONTROL_DIRECTORY } from '../sandbox/sandbox-layout.ts'
import { ReusableResourcePool } from '../executor/reusable-resource-pool.ts'
import { CpuUsageSampler } from './cpu-usage-sampler.ts'
import { MakeVersionProbe, type ProbeRunner } from './make-probe.ts'
import { CpuOveruseDetector } from './overuse.ts'

/** Path of the control directory inside the sandbox. */
const CONTROL_AT = `/build/${CONTROL_DIRECTORY}`
/**
 * Jobserver descriptors for make 4.2 and 4.3: above those that scripts use, and below select's limit of 1024.
 * They must match ../sandbox/build-start.c.
 */
export const JOBSERVER_FDS = [198, 199] as const
const LOOK_MS = 1000

export interface BuildJobserversDeps {
  readonly clock: Clock
  readonly random: Random
  readonly pipes: PipePool
  /** The user that hermetic builds run as. */
  readonly owner: { readonly uid: number; readonly gid: number }
  readonly runTrial: ProbeRunner
  /** Parent of the control directories of hermetic builds. */
  readonly directory: string
  readonly onError: (error: unknown) => void
}

/** An idle control directory and its jobserver. `jobs` is the current content of its jobs file. */
interface Spare {
  readonly server: Jobserver
  readonly directory: string
  readonly jobs: number
}

/** The jobserver of a running build. `end` takes the build's final job count. */
interface Served {
  readonly server: Jobserver
  /** The control directory, on the host. */
  readonly directory: string
  /** The directory of the jobserver, as the build sees it. */
  readonly seenAt: string
  readonly end: (jobs: number) => Promise<void>
}

export class BuildJobservers implements AsyncDisposable {
  readonly #deps: BuildJobserversDeps
  readonly #pool: TokenPool
  readonly #probe = new MakeVersionProbe()
  readonly #spares: ReusableResourcePool<Spare>
  /** The user that hermetic builds run as; undefined if that is this process's user. */
  readonly #owner: BuildJobserversDeps['owner'] | undefined
  #madeCount = 0

  constructor(deps: BuildJobserversDeps) {
    this.#deps = deps
    this.#pool = new TokenPool(deps.clock, deps.onError)
    this.#spares = new ReusableResourcePool<Spare>(deps, discard)
    this.#owner = deps.owner.uid === process.geteuid?.() ? undefined : deps.owner
  }

  /** Sets up a build's control directory and jobserver; its other directories must exist. */
  async open(spec: BuildSpec, jobs: number): Promise<BuildJobserverHandle> {
    const style = await this.#probe.styleFor(spec, this.#deps.runTrial)
    let control: BuildJobserverHandle | undefined
    const build = { id: spec.attempt, jobs, jobsMost: spec.jobsMost, busy: () => control?.busy() }
    const served = await (spec.isolation === 'host'
      ? this.#plain({ ...build, directory: unsandboxedPath(spec, CONTROL_AT) })
      : this.#sealed(build))
    const { server, seenAt } = served
    control = new BuildJobserverHandle(this.#deps.clock, {
      served,
      jobs,
      fixedJobs: spec.fixedJobs,
      env: server.variables(style, { directory: seenAt, descriptors: JOBSERVER_FDS }),
      inherited: style === 'descriptors' ? `${seenAt}/${FIFO_NAME}` : undefined,
    })
    return control
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#spares[Symbol.asyncDispose]()
    await this.#pool[Symbol.asyncDispose]()
  }

  /**
   * Opens the jobserver of an unsandboxed build. Uses a temporary directory if the control directory's path is too long
   * for a socket, or has characters that make treats as separators.
   */
  async #plain(build: JobserverBuildOptions): Promise<Served> {
    writeJobsFile(build.directory, build.jobs)
    const isFit =
      Buffer.byteLength(join(build.directory, SOCKET_NAME)) <= SOCKET_PATH_BYTES_MAX &&
      !/[\s$\\:,]/.test(build.directory)
    const directory = isFit ? build.directory : await mkdtemp(join(tmpdir(), 'mesh-jobs-'))
    await using stack = new AsyncDisposableStack()
    if (!isFit) stack.defer(() => rm(directory, { recursive: true, force: true }))
    const server = stack.use(await this.#openServer({ ...build, directory }))
    const resources = stack.move()
    return {
      server,
      directory: build.directory,
      seenAt: directory,
      end: () => resources.disposeAsync(),
    }
  }

  async #sealed(build: Omit<JobserverBuildOptions, 'directory'>): Promise<Served> {
    const spare = this.#spares.take()
    const directory = spare?.directory ?? join(this.#deps.directory, `control-${this.#madeCount++}`)
    try {
      if (spare?.jobs !== build.jobs) writeJobsFile(directory, build.jobs)
      spare?.server.serve({ ...build, directory })
      const server = spare?.server ?? (await this.#openServer({ ...build, directory }, this.#owner))
      const end = async (jobs: number): Promise<void> => {
        await server.release()
        this.#spares.keep({ server, directory, jobs })
      }
      return { server, directory, seenAt: CONTROL_AT, end }
    } catch (error) {
      await discard({ server: spare?.server, directory })
      throw error
    }
  }

  #openServer(
    build: JobserverBuildOptions,
    owner?: BuildJobserversDeps['owner'],
  ): Promise<Jobserver> {
    const { clock, random, pipes } = this.#deps
    const makeFifo = (path: string): Promise<void> => pipes.name(path)
    return Jobserver.open({ clock, random, pool: this.#pool, makeFifo }, build, owner)
  }
}

async function discard({
  server,
  directory,
}: {
  readonly server: Jobserver | undefined
  readonly directory: string
}): Promise<void> {
  await server?.[Symbol.asyncDispose]()
  await rm(directory, { recursive: true, force: true })
}

export type JobserverLaunchSettings = Pick<BuildJobserverHandle, 'directory' | 'env' | 'inherited'>

/** The jobserver and CPU monitoring of one build, from before its start until all its processes have exited. */
export class BuildJobserverHandle {
  /** Default environment variables, which the derivation's own override. */
  readonly env: Readonly<Record<string, string>>
  /** Path of the jobserver FIFO as the build sees it, if the build must inherit it as open descriptors. */
  readonly inherited: string | undefined
  readonly #clock: Clock
  readonly #served: Served
  readonly #overuse = new CpuOveruseDetector()
  readonly #fixedJobs: number | undefined
  #jobs: number
  #usageSampler: CpuUsageSampler | undefined
  #timer: Timer | undefined

  constructor(
    clock: Clock,
    resources: {
      readonly served: Served
      readonly jobs: number
      readonly fixedJobs: number | undefined
      readonly env: Readonly<Record<string, string>>
      readonly inherited: string | undefined
    },
  ) {
    this.#clock = clock
    this.#served = resources.served
    this.#jobs = resources.jobs
    this.#fixedJobs = resources.fixedJobs
    // Builders of nixpkgs and Guix read their job count from NIX_BUILD_CORES. It cannot be updated later.
    this.env = { ...resources.env, NIX_BUILD_CORES: String(resources.fixedJobs ?? resources.jobs) }
    this.inherited = resources.inherited
  }

  get directory(): string {
    return this.#served.directory
  }

  setJobs(jobs: number): void {
    this.#jobs = jobs
    this.#served.server.setJobs(jobs)
  }

  /** Starts monitoring the build's first process. `note` writes to the build log; `cpuMs` reads its cgroup's CPU time. */
  begun(
    pid: number,
    { note, cpuMs }: { note: (line: string) => void; cpuMs: () => number | undefined },
  ): void {
    const usageSampler = new CpuUsageSampler(this.#clock, pid, cpuMs)
    this.#usageSampler = usageSampler
    usageSampler.begin()
    const look = (): void => {
      const busy = this.busy()
      const jobs = this.#fixedJobs ?? this.#jobs
      const much = busy === undefined ? undefined : this.#overuse.look(busy, jobs)
      // Report overuse only once.
      if (much === undefined) this.#timer = this.#clock.setTimer(LOOK_MS, look)
      else note(overuseNote(much, jobs))
    }
    this.#timer = this.#clock.setTimer(LOOK_MS, look)
  }

  /** Returns the number of CPUs that the build uses, or would use if enough were free. */
  busy(): number | undefined {
    const seen = this.#usageSampler?.read()
    return seen === undefined ? undefined : Math.max(seen.cpus, seen.runnable)
  }

  async end(): Promise<void> {
    this.#timer?.cancel()
    await this.#served.end(this.#jobs)
  }
}

function overuseNote(busy: number, jobs: number): string {
  return `note: it keeps ${busy.toFixed(1)} processors busy and was given ${jobs}: something in it runs a number of jobs of its own (make -jN leaves the jobserver; leave -j out, or use $MESH_JOBS)\n`
}
