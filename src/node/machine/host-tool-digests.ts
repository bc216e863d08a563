/** Digests of the host programs that derivations require. Each program is hashed when it is first requested. */
import { watch, type FSWatcher } from 'node:fs'
import type { Logger } from 'pino'
import type { HostEnvironment } from '../../worker/host/host-environment.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { aliasOf, type ToolSearch } from '../../wire/jobs/tool-search.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Maximum number of programs tracked; further names are ignored. */
const TOOLS_MAX = 4096
/** Maximum number of PATH directories watched. Changes in others are found only by `refresh`. */
const WATCHED_DIRECTORIES_MAX = 256

export interface HostToolDigestsDeps {
  readonly host: Pick<HostEnvironment, 'probeTool'>
  readonly log: Logger
  readonly onChange: () => void
}

export class HostToolDigests implements Disposable {
  readonly #deps: HostToolDigestsDeps
  #tools: ReadonlyMap<string, Digest | null> = new Map()
  /** Lookups of programs in a custom PATH, keyed by the alias that identifies each lookup. */
  readonly #searches = new Map<string, ToolSearch>()
  readonly #searchedNames = new Set<string>()
  /** Watchers by directory. An unsandboxed build's PATH may include directories that nothing else watches. */
  readonly #watchers = new Map<string, FSWatcher>()
  /** Tail of the promise chain that serializes lookups. */
  readonly #probes = new SerialQueue()
  /** The refresh that has not begun yet. */
  #nextRefresh: Promise<void> | undefined
  #isDisposed = false

  constructor(deps: HostToolDigestsDeps) {
    this.#deps = deps
  }

  /** Digests by program name; null for a missing program. The map is replaced on each change. */
  get digests(): ReadonlyMap<string, Digest | null> {
    return this.#tools
  }

  /** Hashes programs not yet known. `searches` describe the names that need a custom PATH. Never rejects. */
  add(names: readonly string[], searches: readonly ToolSearch[] = []): Promise<void> {
    return this.#queue(() => {
      const learnt = searches.flatMap((search) => this.#learn(search))
      return [...learnt, ...names.filter((name) => !this.#tools.has(name))]
    })
  }

  /** Hashes all known programs again, in case packages were upgraded. Never rejects. */
  refresh(): Promise<void> {
    this.#nextRefresh ??= this.#queue(() => {
      this.#nextRefresh = undefined
      // A directory may have been created or replaced since its watch was made.
      this.#unwatch()
      for (const search of this.#searches.values()) this.#watch(search)
      return [...this.#tools.keys()]
    })
    return this.#nextRefresh
  }

  get hasSearches(): boolean {
    return this.#searches.size > 0
  }

  #queue(choose: () => readonly string[]): Promise<void> {
    return this.#probes.run(async () => {
      const before = this.#tools
      for (const tool of new Set(choose())) await this.#probe(tool)
      if (this.#tools !== before) this.#deps.onChange()
    })
  }

  async #probe(tool: string): Promise<void> {
    if (!this.#tools.has(tool) && this.#tools.size >= TOOLS_MAX) return
    const search = this.#searches.get(tool)
    try {
      const digest = await this.#deps.host.probeTool(search?.name ?? tool, search?.path)
      if (digest !== this.#tools.get(tool)) this.#tools = new Map(this.#tools).set(tool, digest)
    } catch (error) {
      // The program's package may be mid-upgrade. Hashing is retried when the scheduler next requests the program.
      this.#deps.log.warn({ err: error, tool }, 'program could not be hashed')
    }
  }

  /** Registers a program lookup in a custom PATH. Returns its id, `NAME+HASH`, if the lookup is new. */
  #learn(search: ToolSearch): string[] {
    const alias = aliasOf(search)
    if (this.#searches.has(alias) || this.#searches.size >= TOOLS_MAX) return []
    this.#searches.set(alias, search)
    this.#searchedNames.add(search.name)
    this.#watch(search)
    return [alias]
  }

  #watch({ path }: ToolSearch): void {
    for (const directory of path.split(':')) {
      if (this.#isDisposed || this.#watchers.size >= WATCHED_DIRECTORIES_MAX) return
      if (this.#watchers.has(directory)) continue
      try {
        const watcher = watch(directory, { persistent: false }, (_event, name) => {
          if (name === null || this.#searchedNames.has(name)) void this.refresh()
        })
        this.#watchers.set(
          directory,
          watcher.on('error', () => watcher.close()),
        )
      } catch (error) {
        this.#deps.log.debug({ err: error, directory }, 'directory of programs is not watched')
      }
    }
  }

  #unwatch(): void {
    for (const watcher of this.#watchers.values()) watcher.close()
    this.#watchers.clear()
  }

  [Symbol.dispose](): void {
    this.#isDisposed = true
    this.#unwatch()
  }
}
