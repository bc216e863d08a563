/** FIFOs for the jobservers of builds. Node cannot create them, so the spawner does, in batches. */
import { renameSync } from 'node:fs'
import { mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import type { Spawner } from '../spawner/spawner.ts'

const BATCH = 64

export class PipePool implements AsyncDisposable {
  readonly #spawner: () => Spawner
  /** This process's private directory. Removed on disposal, or after a crash by the next executor. */
  readonly directory: string
  #ready: string[] = []
  #filling: Promise<void> | undefined
  #batches = 0

  private constructor(directory: string, spawner: () => Spawner) {
    this.#spawner = spawner
    this.directory = directory
  }

  static async open(directory: string, spawner: () => Spawner): Promise<PipePool> {
    return new PipePool(await mkdtemp(join(directory, 'pipes-')), spawner)
  }

  /** Creates a FIFO at `path`, which must be on the pool's file system. */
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
    await this.#spawner().makeFifos(paths)
    this.#ready = paths
  }
}
