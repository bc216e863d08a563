/** A spawner that only pauses processes, for an executor that starts its builds itself. It starts at its first use. */
import { messageOf } from '../../base/errors.ts'
import { findSandboxHelper } from '../sandbox/helper-program.ts'
import { Spawner } from '../spawner/spawner.ts'

export class LazySpawner implements AsyncDisposable {
  readonly #directory: string
  #starting: Promise<void> | undefined
  #spawner: Spawner | undefined
  #problem: string | undefined

  /** `directory` is the sandbox directory. */
  constructor(directory: string) {
    this.#directory = directory
  }

  /** Returns undefined until the spawner runs. Throws if it cannot be started here. */
  get(): Spawner | undefined {
    if (this.#problem !== undefined) throw new Error(this.#problem)
    if (this.#spawner?.problem !== undefined) this.#spawner = this.#starting = undefined
    this.#starting ??= this.#start()
    return this.#spawner
  }

  async #start(): Promise<void> {
    try {
      const spawner = new Spawner(await findSandboxHelper(this.#directory), this.#directory)
      // This request does nothing, but fails if the spawner does not work on this kernel.
      await spawner.makeFifos([])
      this.#spawner = spawner
    } catch (error) {
      this.#problem = messageOf(error)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#starting
    await this.#spawner?.[Symbol.asyncDispose]()
  }
}
