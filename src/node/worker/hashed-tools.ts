/** Digests of the programs of this machine that derivations ask for; a program is hashed when it is first named. */
import type { Logger } from 'pino'
import type { HostEnvironment } from '../../build/host-environment.ts'
import type { Digest } from '../../wire/digest.ts'

/** Further names are not looked up. */
const TOOLS_MAX = 4096

export class HashedTools {
  readonly #host: Pick<HostEnvironment, 'probeTool'>
  readonly #log: Logger
  #tools: ReadonlyMap<string, Digest | null> = new Map()
  /** Look-ups run one after the other. */
  #last = Promise.resolve(false)

  constructor(host: Pick<HostEnvironment, 'probeTool'>, log: Logger) {
    this.#host = host
    this.#log = log
  }

  /** Null for a program that this machine does not have. A change makes another map. */
  get digests(): ReadonlyMap<string, Digest | null> {
    return this.#tools
  }

  /** Hashes the programs that are not known yet. Resolves to whether `digests` has changed. */
  add(names: readonly string[]): Promise<boolean> {
    this.#last = this.#last.then(() => this.#add(names))
    return this.#last
  }

  /** Hashes all known programs again, for packages may have been upgraded. Resolves to whether `digests` has changed. */
  refresh(): Promise<boolean> {
    this.#last = this.#last.then(async () => {
      let hasChanged = false
      for (const [name, before] of this.#tools) {
        const now = await this.#host.probeTool(name).catch(() => before)
        if (now === before) continue
        hasChanged = true
        this.#set(name, now)
      }
      return hasChanged
    })
    return this.#last
  }

  async #add(names: readonly string[]): Promise<boolean> {
    let hasAdded = false
    for (const name of names) {
      if (this.#tools.has(name) || this.#tools.size >= TOOLS_MAX) continue
      try {
        this.#set(name, await this.#host.probeTool(name))
        hasAdded = true
      } catch (error) {
        // The package may be being replaced at this moment. The scheduler names the program again in later messages.
        this.#log.warn({ err: error, tool: name }, 'program could not be hashed')
      }
    }
    return hasAdded
  }

  #set(name: string, digest: Digest | null): void {
    this.#tools = new Map(this.#tools).set(name, digest)
  }
}
