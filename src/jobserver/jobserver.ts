/**
 * The jobserver of one build: a token FIFO and a job count socket in one directory, both driven by the build's job
 * count. The files may be reused for a later build.
 */
import { chmodSync, chownSync } from 'node:fs'
import { join } from 'node:path'
import type { Clock } from '../base/clock.ts'
import type { Random } from '../base/random.ts'
import { CountSocket, makeToken } from './count-socket.ts'
import { jobserverVariables, type MakeStyle } from './make-style.ts'
import { TokenFifo, TOKENS_MAX } from './token-fifo.ts'
import type { TokenPool } from './token-pool.ts'

export const FIFO_NAME = 'jobserver'
export const SOCKET_NAME = 'buildsocket'

export interface JobserverDeps {
  readonly clock: Clock
  readonly random: Random
  readonly pool: TokenPool
  /** Makes a FIFO that its owner alone may open; Node cannot. */
  readonly makeFifo: (path: string) => Promise<void>
}

export interface ServedBuild {
  /** Of the build; its own in the pool. */
  readonly id: string
  /** Has the files of the jobserver. Whoever made it removes it. */
  readonly directory: string
  readonly jobs: number
  /** More jobs are never lent to it; absent: none. */
  readonly jobsMost?: number | undefined
  readonly busy?: () => number | undefined
}

export class Jobserver implements AsyncDisposable {
  readonly #deps: JobserverDeps
  readonly #socket: CountSocket
  /** Undefined between two builds. */
  #served: { readonly id: string; readonly fifo: TokenFifo; readonly token: string } | undefined

  private constructor(deps: JobserverDeps, socket: CountSocket) {
    this.#deps = deps
    this.#socket = socket
  }

  /**
   * Makes the files in the directory of its first build. `owner` is whom builds run as, where that is not who we are.
   * Throws MESH0505, or what the system says of the directory.
   */
  static async open(
    deps: JobserverDeps,
    build: ServedBuild,
    owner?: { readonly uid: number; readonly gid: number },
  ): Promise<Jobserver> {
    const fifo = join(build.directory, FIFO_NAME)
    const socket = join(build.directory, SOCKET_NAME)
    await deps.makeFifo(fifo)
    const server = new Jobserver(deps, await CountSocket.open(deps, socket))
    try {
      for (const path of [fifo, socket]) {
        chmodSync(path, 0o600)
        if (owner !== undefined) chownSync(path, owner.uid, owner.gid)
      }
      server.serve(build)
      return server
    } catch (error) {
      await server[Symbol.asyncDispose]()
      throw error
    }
  }

  /** Serves the next build, after `release`. Nothing of the last build is in the FIFO: the kernel drops a pipe that nobody has open. */
  serve({ id, directory, jobs, jobsMost = jobs, busy }: ServedBuild): void {
    const { random, pool } = this.#deps
    const fifo = new TokenFifo(join(directory, FIFO_NAME))
    const token = makeToken(random)
    this.#served = { id, fifo, token }
    this.#socket.admit(token)
    this.#socket.set(jobs)
    pool.open(id, fifo, {
      tokens: tokensOf(jobs),
      most: tokensOf(jobsMost),
      ...(busy === undefined ? {} : { busy }),
    })
  }

  setJobs(jobs: number): void {
    if (this.#served === undefined) return
    this.#deps.pool.grant(this.#served.id, tokensOf(jobs))
    this.#socket.set(jobs)
  }

  /**
   * What tools look at. `directory` is what the build sees ours as; `descriptors` what it inherits, both
   * opened on the FIFO.
   */
  variables(
    style: MakeStyle,
    seen: { readonly directory: string; readonly descriptors: readonly [number, number] },
  ): Record<string, string> {
    return {
      ...jobserverVariables(style, {
        path: `${seen.directory}/${FIFO_NAME}`,
        descriptors: seen.descriptors,
      }),
      BUILDSOCKET: `${seen.directory}/${SOCKET_NAME}`,
      BUILDTOKEN: this.#served?.token ?? '',
    }
  }

  /** The build is over: its tokens go to others, and its token is good for nothing. */
  async release(): Promise<void> {
    const served = this.#served
    if (served === undefined) return
    this.#served = undefined
    this.#socket.admit(undefined)
    await this.#deps.pool.close(served.id)
    served.fifo.close()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
    await this.#socket[Symbol.asyncDispose]()
  }
}

/** The first job of a build needs no token. */
const tokensOf = (jobs: number): number => Math.min(TOKENS_MAX, Math.max(1, jobs) - 1)
