/**
 * Deletes expired and cleared cache entries and those of removed caches, which lookups already ignore. Then evicts
 * unreferenced values from the store.
 */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { LocalCacheSet } from '../../store/caches/cache-scope.ts'
import { isCacheEntryCleared } from '../../store/caches/entry-rules.ts'
import type { Replica } from '../../store/caches/replica.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { CacheCatalogPoller } from './catalog-follower.ts'

const SWEEP_MS = 60_000
/** Number of values evicted per batch. Large, because the store walks all pins and leases for each batch. */
const VALUES_BATCH = 10_000

interface SweeperDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly table: EntryTable
  readonly cacheSet: LocalCacheSet
  readonly replica: Pick<Replica, 'trim'>
  readonly store: Pick<FsBlobStore, 'evict' | 'has' | 'onShortage'>
  readonly catalog: Pick<CacheCatalogPoller, 'current' | 'self'>
  /** Called when entries were removed. */
  readonly onChange: () => void
}

export class CacheSweeper {
  readonly #deps: SweeperDeps
  readonly #wakeUp: ConditionVariable
  #isDue = false

  constructor(deps: SweeperDeps) {
    this.#deps = deps
    this.#wakeUp = new ConditionVariable(deps.clock)
  }

  /** Triggers a sweep. Call this when the catalog has changed. */
  wake(): void {
    this.#isDue = true
    this.#wakeUp.ring()
  }

  /** Sweeps repeatedly until the signal aborts. Never rejects. */
  async run(signal: AbortSignal): Promise<void> {
    const warn = (error: unknown): void => {
      if (!signal.aborted) this.#deps.log.warn({ err: error }, 'caches were not swept')
    }
    // Also sweep when disk space is short: a busy cache drops values faster than the store would evict them.
    using _ = this.#deps.store.onShortage(() =>
      this.#sweepValues(signal, { isUrgent: true }).catch(warn),
    )
    while (!signal.aborted) {
      this.#isDue = false
      try {
        await this.#followClock().catch(warn)
        await this.#sweepEntries(signal)
        await this.#sweepValues(signal, { isUrgent: false })
      } catch (error) {
        warn(error)
      }
      await this.#wakeUp.until(() => this.#isDue, SWEEP_MS, signal)
    }
  }

  /** Replicates all cache entries again if the clock was set back, since some expired early while it was ahead. */
  async #followClock(): Promise<void> {
    const { log, table, catalog } = this.#deps
    if (table.wasClockAhead) {
      log.warn('the clock was set back, so the entries of caches are copied again')
      for (const peerId of catalog.current?.nodes.keys() ?? []) await table.setMark(peerId, 0)
    }
    await table.followClock()
  }

  async #sweepEntries(signal: AbortSignal): Promise<void> {
    const { table, cacheSet, replica, catalog, onChange } = this.#deps
    for (const id of await table.caches()) {
      const { current, self } = catalog
      if (current === undefined) return
      const cache = cacheSet.held.get(id)
      const { entries } = table.usageOf(id)
      const swept = `swept ${id}`
      if (cache === undefined) {
        await table.removeWhere(id, () => true, signal)
        // A node that is no longer a replica forgets its read positions, so that it rereads all logs if it becomes one.
        await (self?.hasIndex === true ? table.setMark(swept, 0) : table.removeMarks())
      } else {
        if (cache.cleared.some(({ version }) => version > table.markOf(swept))) {
          await table.removeWhere(id, (entry) => isCacheEntryCleared(entry, cache), signal)
          await table.setMark(swept, current.version)
        }
        await replica.trim(cache)
      }
      if (table.usageOf(id).entries !== entries) onChange()
    }
  }

  async #sweepValues(signal: AbortSignal, how: { readonly isUrgent: boolean }): Promise<void> {
    const { table, store } = this.#deps
    for (let after: Digest | undefined; !signal.aborted;) {
      const unused = await table.unusedValues(after, VALUES_BATCH)
      if (unused.length === 0) return
      after = unused.at(-1)
      await store.evict(unused, how)
      const isHere = await Promise.all(unused.map((digest) => store.has(digest)))
      await table.forgetValues(unused.filter((_, at) => isHere[at] !== true))
    }
  }
}
