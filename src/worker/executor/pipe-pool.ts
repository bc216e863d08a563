/**
 * Pipes for the output of builds.
 *
 * Node's pipes to children are sockets, which cannot be reopened as `/dev/stdout`, as many builds do. So the pool uses
 * FIFOs, created in batches because Node cannot create them itself, and unlinked once both ends are open.
 */
import { execFile } from 'node:child_process'
import { constants, fchownSync, openSync, renameSync, unlinkSync } from 'node:fs'
import { mkdtemp, rm } from 'node:fs/promises'
import { Socket } from 'node:net'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { Spawner } from '../spawner/spawner.ts'
import { SEARCH_PATH } from '../../io/fs/tool-path.ts'

const BATCH = 64

export interface Pipe {
  readonly reader: Socket
  /** The pipe's write end, for the child process. The caller closes its copy after spawning. */
  readonly writer: number
}

export class PipePool implements AsyncDisposable {
  readonly #spawner: (() => Spawner) | undefined
  /** This process's private directory. Removed on disposal, or after a crash by the next executor. */
  readonly directory: string
  readonly #owner: { readonly uid: number; readonly gid: number }
  #ready: string[] = []
  #filling: Promise<void> | undefined
  #batches = 0

  private constructor(
    directory: string,
    owner: { uid: number; gid: number },
    spawner: (() => Spawner) | undefined,
  ) {
    this.#spawner = spawner
    this.directory = directory
    this.#owner = owner
  }

  /** Creates a pool whose FIFOs belong to `owner`, the build user, so that builds can reopen their output. */
  static async open(
    directory: string,
    owner: { uid: number; gid: number },
    spawner?: () => Spawner,
  ): Promise<PipePool> {
    return new PipePool(await mkdtemp(join(directory, 'pipes-')), owner, spawner)
  }

  async take(): Promise<Pipe> {
    while (this.#ready.length === 0) await this.#fill()
    const path = this.#ready.pop() ?? ''
    // Non-blocking, because the write end is not open yet.
    const reader = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK)
    const writer = openSync(path, constants.O_WRONLY)
    unlinkSync(path)
    if (this.#owner.uid !== process.geteuid?.())
      fchownSync(writer, this.#owner.uid, this.#owner.gid)
    return { reader: new Socket({ fd: reader, readable: true, writable: false }), writer }
  }

  /** Creates a persistent FIFO at `path`, which must be on the pool's file system. */
  async name(path: string): Promise<void> {
    while (this.#ready.length === 0) await this.#fill()
    renameSync(this.#ready.pop() ?? '', path)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await rm(this.directory, { recursive: true, force: true })
  }

  #fill(): Promise<void> {
    this.#filling ??= this.#make().finally(() => {
      this.#filling = undefined
    })
    return this.#filling
  }

  async #make(): Promise<void> {
    const batch = this.#batches++
    const paths = Array.from({ length: BATCH }, (_, at) => join(this.directory, `${batch}-${at}`))
    const spawner = this.#spawner?.()
    await (spawner === undefined ? runMkfifo(paths) : spawner.makeFifos(paths))
    this.#ready = paths
  }
}

async function runMkfifo(paths: readonly string[]): Promise<void> {
  await promisify(execFile)('mkfifo', ['-m', '600', '--', ...paths], { env: { PATH: SEARCH_PATH } })
}
