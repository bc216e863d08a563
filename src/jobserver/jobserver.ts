/**
 * The jobserver of one build: a token FIFO and a job count socket in one directory, both driven by the build's job
 * count. The files may be reused for a later build.
 */
import { chmodSync, chownSync } from 'node:fs'
import { join } from 'node:path'
import type { Clock } from '../base/clock.ts'
import type { Random } from '../base/random.ts'
import { JobCountSocket, makeToken } from './count-socket.ts'
import { jobserverVariables, type JobserverStyle } from './make-style.ts'
import { TokenFifo, TOKENS_MAX } from './token-fifo.ts'
import type { TokenPool } from './token-pool.ts'

export const FIFO_NAME = 'jobserver'
export const SOCKET_NAME = 'buildsocket'

export interface JobserverDeps {
  readonly clock: Clock
  readonly random: Random
  readonly pool: TokenPool
  /** Creates a FIFO that only its owner can open. Node has no mkfifo. */
  readonly makeFifo: (path: string) => Promise<void>
}

export interface JobserverBuildOptions {
  /** The build's id, unique in the token pool. */
  readonly id: string
  /** Directory for the jobserver's files. The caller creates and removes it. */
  readonly directory: string
  readonly jobs: number
  /** Maximum job count including borrowed tokens. By default the build borrows none. */
  readonly jobsMost?: number | undefined
  readonly busy?: () => number | undefined
}

export class Jobserver implements AsyncDisposable {
  readonly #deps: JobserverDeps
  readonly #socket: JobCountSocket
  /** The build that currently uses the jobserver; undefined between builds. */
  #served: { readonly id: string; readonly fifo: TokenFifo; readonly token: string } | undefined

  private constructor(deps: JobserverDeps, socket: JobCountSocket) {
    this.#deps = deps
    this.#socket = socket
  }

  /**
   * Creates the FIFO and socket in the first build's directory. `owner` is the build user, if not the current user.
   * Throws MESH0505 or a file system error.
   */
  static async open(
    deps: JobserverDeps,
    build: JobserverBuildOptions,
    owner?: { readonly uid: number; readonly gid: number },
  ): Promise<Jobserver> {
    const fifo = join(build.directory, FIFO_NAME)
    const socket = join(build.directory, SOCKET_NAME)
    await deps.makeFifo(fifo)
    const server = new Jobserver(deps, await JobCountSocket.open(deps, socket))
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

  /** Serves the next build, after `release`. The FIFO is empty, since the kernel discards a closed pipe's contents. */
  serve({ id, directory, jobs, jobsMost = jobs, busy }: JobserverBuildOptions): void {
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

  /** Returns the build's jobserver variables. `seen` has the directory and inherited FIFO descriptors as the build sees them. */
  variables(
    style: JobserverStyle,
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

  /** Ends the build: returns its job tokens to the pool and invalidates its socket token. */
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
