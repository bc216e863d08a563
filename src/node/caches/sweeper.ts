/**
 * Deletes expired and cleared cache entries and those of removed caches, which lookups already ignore. Then evicts
 * unreferenced values from the store.
 */
import type { Logger } from 'pino'
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import type { LocalCacheSet } from '../../store/caches/local-cache-set.ts'
import { isCacheEntryCleared } from '../../store/caches/entry-rules.ts'
import type { Replica } from '../../store/caches/replica.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { CacheCatalogPoller } from './cache-catalog-poller.ts'

const SWEEP_MS = 60_000
/** Number of values evicted per batch. Large, because the store walks all pins and retainers for each batch. */
const VALUES_BATCH = 10_000

interface SweeperDeps {
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly table: EntryTable
  readonly cacheSet: LocalCacheSet
  readonly replica: Pick<Replica, 'trim'>
  readonly store: Pick<FsBlobStore, 'evict' | 'has' | 'beforeEviction'>
  readonly catalog: Pick<CacheCatalogPoller, 'current' | 'self'>
  /** Called when entries were removed. */
  readonly onChange: () => void
}

export class CacheSweeper implements AsyncDisposable {
  readonly #deps: SweeperDeps
  readonly #task: BackgroundTask
  readonly #lifetime = new AbortController()
  readonly #beforeEviction: Disposable

  constructor(deps: SweeperDeps) {
    this.#deps = deps
    this.#task = deps.tasks.start('cache-sweep', (signal) => this.#sweep(signal), {
      everyMs: SWEEP_MS,
    })
    // The values that a busy cache has dropped must go before the store evicts live ones.
    this.#beforeEviction = deps.store.beforeEviction(() =>
      this.#sweepValues(this.#lifetime.signal).catch(() => this.#task.wake()),
    )
  }

  /** Triggers a sweep. Call this when the catalog has changed. */
  wake(): void {
    this.#task.retryNow()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort()
    this.#beforeEviction[Symbol.dispose]()
    await this.#task[Symbol.asyncDispose]()
  }

  async #sweep(signal: AbortSignal): Promise<void> {
    try {
      await this.#followClock()
    } finally {
      await this.#sweepEntries(signal)
      await this.#sweepValues(signal)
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

  async #sweepValues(signal: AbortSignal): Promise<void> {
    const { table, store } = this.#deps
    for (let after: Digest | undefined; !signal.aborted;) {
      const unused = await table.unusedValues(after, VALUES_BATCH)
      if (unused.length === 0) return
      after = unused.at(-1)
      await store.evict(unused)
      const isHere = await Promise.all(unused.map((digest) => store.has(digest)))
      await table.forgetValues(unused.filter((_, at) => isHere[at] !== true))
    }
  }
}
