/**
 * Handles SIGHUP: rereads the configuration and probes the machine again. Live settings are applied, and others are
 * reported as needing a restart. An invalid configuration changes nothing.
 */
import { closeSync, openSync } from 'node:fs'
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from 'pino'
import { hasCode, messageOf } from '../../base/errors.ts'
import type { Config } from '../config/config.ts'
import type { ResolvedConfig } from '../config/resolve-config.ts'
import type { ReloadOutcome } from './reload-outcome.ts'

const TABLES: Readonly<Record<string, (config: Config) => unknown>> = {
  'shares.group': ({ shares }) => shares.groups,
  'worker.image': ({ images }) => images,
}

type Ending = Pick<ReloadOutcome, 'problems' | 'later'>

interface ReloadDeps {
  readonly log: Logger
  readonly read: () => ResolvedConfig
  /** Called when the daemon is ready, and after each reload. */
  readonly tell: (outcome: Omit<ReloadOutcome, 'pid'>) => void
}

export class ConfigReloader {
  readonly #log: Logger
  readonly #read: () => ResolvedConfig
  readonly #tell: ReloadDeps['tell']
  #count = 0
  #before: ResolvedConfig
  #apply: ((config: Config) => Promise<void>) | undefined
  #isAsked = false
  #isBusy = false

  /** `before` is the configuration that the daemon started with. */
  constructor({ log, read, tell }: ReloadDeps, before: ResolvedConfig) {
    this.#log = log
    this.#read = read
    this.#tell = tell
    this.#before = before
  }

  /** Enables reloads once the daemon is ready, and runs any that was requested earlier. */
  start(apply: (config: Config) => Promise<void>): void {
    this.#apply = apply
    this.#ended({ problems: [], later: [] })
    void this.#run()
  }

  /** Requests a reload. Requests during a running reload are coalesced into one more. */
  ask(): void {
    this.#isAsked = true
    void this.#run()
  }

  async #run(): Promise<void> {
    const apply = this.#apply
    if (this.#isBusy || apply === undefined) return
    this.#isBusy = true
    while (this.#isAsked) {
      this.#isAsked = false
      try {
        this.#ended(await this.#reload(apply))
      } catch (error) {
        this.#log.error({ err: error }, 'the configuration could not be read again')
        this.#ended({ problems: [messageOf(error)], later: [] })
      }
    }
    this.#isBusy = false
  }

  #ended(ending: Ending): void {
    try {
      this.#tell({ count: this.#count++, ...ending })
    } catch (error) {
      this.#log.debug({ err: error }, 'the outcome of a reload was not written')
    }
  }

  async #reload(apply: (config: Config) => Promise<void>): Promise<Ending> {
    const next = this.#read()
    if (next.config === undefined) {
      for (const problem of next.problems)
        this.#log.error({ err: problem }, 'the configuration is wrong: nothing was changed')
      const problems = next.problems.map(({ where, message }) =>
        where === undefined ? message : `${where}: ${message}`,
      )
      return { problems, later: [] }
    }
    const later = changedKeys(this.#before, next)
    if (later.length > 0)
      this.#log.warn({ settings: later }, 'settings were changed that wait for the next start')
    await apply(next.config)
    // `#before` is not updated, so settings that need a restart are reported on every reload.
    this.#log.info({ file: next.file }, 'the configuration was read again')
    return { problems: [], later }
  }
}

/** Returns the changed settings that need a restart. */
function changedKeys(before: ResolvedConfig, after: ResolvedConfig): string[] {
  const keys = after.settings
    .filter(({ section, key, toml, isLive }) => {
      if (isLive) return false
      const was = before.settings.find((each) => each.section === section && each.key === key)
      return was?.toml !== toml
    })
    .map(({ section, key }) => `${section}.${key}`)
  // Arrays of tables are not listed in `settings`, so compare them separately.
  const tables = Object.entries(TABLES).filter(
    ([, of]) =>
      !isDeepStrictEqual(before.config && of(before.config), after.config && of(after.config)),
  )
  return [...keys, ...tables.map(([name]) => name)]
}

/** Returns whether the controlling terminal is still open, to distinguish a reload SIGHUP from a hangup. */
export function hasTerminal(): boolean {
  try {
    closeSync(openSync('/dev/tty', 'r'))
    return true
  } catch (error) {
    if (hasCode(error, 'ENXIO', 'ENOENT', 'EIO', 'EACCES')) return false
    throw error
  }
}
