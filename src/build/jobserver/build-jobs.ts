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
import { FIFO_NAME, Jobserver, SOCKET_NAME, type ServedBuild } from '../../jobserver/jobserver.ts'
import { TokenPool } from '../../jobserver/token-pool.ts'
import { plainPath } from '../attempt/attempt-directory.ts'
import type { BuildSpec } from '../executor/executor-protocol.ts'
import type { PipePool } from '../executor/pipe-pool.ts'
import { CONTROL } from '../sandbox/sandbox-layout.ts'
import { Spares } from '../executor/spares.ts'
import { CpuUse } from './cpu-use.ts'
import { MakeProbe, type RunTrial } from './make-probe.ts'
import { Overuse } from './overuse.ts'

/** Where a sealed build sees its control directory. */
const CONTROL_AT = `/build/${CONTROL}`
/**
 * Descriptors for make 4.2 and 4.3: far from those that scripts use themselves, but below the 1024 that it
 * can select. What shell scripts start can be given only such with one digit.
 */
export const DESCRIPTORS = [198, 199] as const
export const SCRIPT_DESCRIPTORS = [8, 9] as const
const LOOK_MS = 1000

export interface BuildJobsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly pipes: PipePool
  /** Whom sealed builds run as. */
  readonly owner: { readonly uid: number; readonly gid: number }
  readonly runTrial: RunTrial
  /** Has the control directories of sealed builds. */
  readonly directory: string
  readonly onError: (error: unknown) => void
}

/** A control directory between two builds. `jobs` is the number in its file. */
interface Spare {
  readonly server: Jobserver
  readonly directory: string
  readonly jobs: number
}

/** The jobserver of a build that runs. `end` is given the number that the build was told last. */
interface Served {
  readonly server: Jobserver
  /** The control directory, on the host. */
  readonly directory: string
  /** The directory of the jobserver, as the build sees it. */
  readonly seenAt: string
  readonly end: (jobs: number) => Promise<void>
}

export class BuildJobs implements AsyncDisposable {
  readonly #deps: BuildJobsDeps
  readonly #pool: TokenPool
  readonly #probe = new MakeProbe()
  readonly #spares: Spares<Spare>
  /** Whom sealed builds run as, where that is not who we are. */
  readonly #owner: BuildJobsDeps['owner'] | undefined
  #madeCount = 0

  constructor(deps: BuildJobsDeps) {
    this.#deps = deps
    this.#pool = new TokenPool(deps.clock, deps.onError)
    this.#spares = new Spares<Spare>(deps, discard)
    this.#owner = deps.owner.uid === process.geteuid?.() ? undefined : deps.owner
  }

  /**
   * Makes the control directory of a build whose other directories are made. `descriptors` are those that it will
   * inherit where it has to.
   */
  async open(
    spec: BuildSpec,
    jobs: number,
    descriptors: readonly [number, number],
  ): Promise<JobControl> {
    const style = await this.#probe.styleFor(spec, this.#deps.runTrial)
    let control: JobControl | undefined
    const build = { id: spec.attempt, jobs, jobsMost: spec.jobsMost, busy: () => control?.busy() }
    const served = await (spec.isolation === 'host'
      ? this.#plain({ ...build, directory: plainPath(spec, CONTROL_AT) })
      : this.#sealed(build))
    const { server, seenAt } = served
    control = new JobControl(this.#deps.clock, {
      served,
      jobs,
      env: server.variables(style, { directory: seenAt, descriptors }),
      inherited: style === 'descriptors' ? `${seenAt}/${FIFO_NAME}` : undefined,
    })
    return control
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#spares[Symbol.asyncDispose]()
    await this.#pool[Symbol.asyncDispose]()
  }

  /**
   * A plain build sees its jobserver by a path of the host. That of its control directory may be too long for a socket,
   * or hold what make takes for the end of a word.
   */
  async #plain(build: ServedBuild): Promise<Served> {
    writeJobsFile(build.directory, build.jobs)
    const isFit =
      Buffer.byteLength(join(build.directory, SOCKET_NAME)) <= SOCKET_PATH_BYTES_MAX &&
      !/[\s$\\:,]/.test(build.directory)
    const directory = isFit ? build.directory : await mkdtemp(join(tmpdir(), 'mesh-jobs-'))
    await using stack = new AsyncDisposableStack()
    if (!isFit) stack.defer(() => rm(directory, { recursive: true, force: true }))
    const server = stack.use(await this.#openServer({ ...build, directory }))
    const parts = stack.move()
    return {
      server,
      directory: build.directory,
      seenAt: directory,
      end: () => parts.disposeAsync(),
    }
  }

  async #sealed(build: Omit<ServedBuild, 'directory'>): Promise<Served> {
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

  #openServer(build: ServedBuild, owner?: BuildJobsDeps['owner']): Promise<Jobserver> {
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

/** The parts of a `JobControl` that are needed to start the process of a build. */
export type StartControl = Pick<JobControl, 'directory' | 'env' | 'inherited'>

/** Of one build, from before its start until no process of it is alive. */
export class JobControl {
  /** To be set where the derivation does not set it. */
  readonly env: Readonly<Record<string, string>>
  /** The FIFO, as the build sees it, that has to be open in it at the descriptors given; undefined: none. */
  readonly inherited: string | undefined
  readonly #clock: Clock
  readonly #served: Served
  readonly #overuse = new Overuse()
  #jobs: number
  #use: CpuUse | undefined
  #timer: Timer | undefined

  constructor(
    clock: Clock,
    parts: {
      readonly served: Served
      readonly jobs: number
      readonly env: Readonly<Record<string, string>>
      readonly inherited: string | undefined
    },
  ) {
    this.#clock = clock
    this.#served = parts.served
    this.#jobs = parts.jobs
    // Its name in nixpkgs and Guix: what their builders begin with. It does not change later.
    this.env = { ...parts.env, NIX_BUILD_CORES: String(parts.jobs) }
    this.inherited = parts.inherited
  }

  /** The control directory, on the host. */
  get directory(): string {
    return this.#served.directory
  }

  setJobs(jobs: number): void {
    this.#jobs = jobs
    this.#served.server.setJobs(jobs)
  }

  /**
   * To be called when the first process of the build runs. `note` writes a line into the log of the build, `cpuMs`
   * gives the processor time that its control group has counted.
   */
  begun(
    pid: number,
    { note, cpuMs }: { note: (line: string) => void; cpuMs: () => number | undefined },
  ): void {
    const use = new CpuUse(this.#clock, pid, cpuMs)
    this.#use = use
    use.begin()
    const look = (): void => {
      const busy = this.busy()
      const much = busy === undefined ? undefined : this.#overuse.look(busy, this.#jobs)
      // It is told once.
      if (much === undefined) this.#timer = this.#clock.setTimer(LOOK_MS, look)
      else note(overuseNote(much, this.#jobs))
    }
    this.#timer = this.#clock.setTimer(LOOK_MS, look)
  }

  /** Processors that it keeps busy, or would if there were more. */
  busy(): number | undefined {
    const seen = this.#use?.read()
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
