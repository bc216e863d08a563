/**
 * On a keeper, fetches the value of each entry that enters the change log. Values that no connected node has are looked
 * for again when a node connects, and at growing intervals while one is missing.
 */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { Alarm } from '../../io/async/alarm.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import type { BlobRef } from '../../wire/digest.ts'
import type { CachePeers } from './cache-peers.ts'
import type { CatalogFollower } from './catalog-follower.ts'

/** The position up to which no value is waited for. */
const COPIED = 'copied'
const BATCH = 256
const RETRY_MS_MIN = 10_000
const RETRY_MS_MAX = 3600_000

interface CopierDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly table: EntryTable
  readonly store: Pick<BlobStore, 'missing' | 'has'>
  readonly peers: Pick<CachePeers, 'gather' | 'unreached'>
  readonly catalog: Pick<CatalogFollower, 'self'>
  /** Rings when the change log has grown. */
  readonly grown: Alarm
  /** Called when `position` or `problem` has changed. */
  readonly onChange: () => void
}

export class ValueCopier {
  /** The values up to this position of the log were looked for. */
  position: number
  /** Why the last values could not be stored. */
  problem: string | undefined
  readonly #deps: CopierDeps
  readonly #advanced: Alarm
  /** The position before the first value that is still missing. */
  #retryFrom: number | undefined
  #retryAtMs = 0
  #retryMs = RETRY_MS_MIN
  /** The furthest position so far. */
  #seen = 0

  constructor(deps: CopierDeps) {
    this.#deps = deps
    this.#advanced = new Alarm(deps.clock)
    this.position = deps.table.markOf(COPIED)
  }

  get #isKeeper(): boolean {
    return this.#deps.catalog.self?.isKeeper === true
  }

  /** To be called when a node has connected, or the catalog has changed. */
  retry(): void {
    this.#retryAtMs = 0
    this.#deps.grown.ring()
  }

  async untilCopied(limitMs: number): Promise<void> {
    const { head } = this.#deps.table
    await this.#advanced.until(() => !this.#isKeeper || this.position >= head, limitMs)
  }

  /** Runs until the signal aborts. Never rejects. */
  async run(signal: AbortSignal): Promise<void> {
    const { clock, log, table, grown } = this.#deps
    while (!signal.aborted)
      try {
        if (this.#retryFrom !== undefined && clock.nowMs() >= this.#retryAtMs) {
          this.position = this.#retryFrom
          this.#retryFrom = undefined
        }
        if (this.#isKeeper && this.position < table.head) await this.#copyNext()
        else await grown.wait(this.#retryFrom === undefined ? RETRY_MS_MAX : this.#retryMs, signal)
      } catch (error) {
        if (!signal.aborted)
          log.debug({ reason: messageOf(error) }, 'values of caches were not copied')
        await this.#advanced.wait(RETRY_MS_MIN, signal)
      }
  }

  async #copyNext(): Promise<void> {
    const { clock, table, onChange } = this.#deps
    const { entries, upTo } = await table.changes(this.position, BATCH)
    const isSettled = await this.#fetch(await this.#missingOf(entries.map(({ blob }) => blob)))
    if (!isSettled && this.#retryFrom === undefined) {
      this.#retryFrom = this.position
      this.#retryMs =
        this.position < this.#seen ? Math.min(RETRY_MS_MAX, 2 * this.#retryMs) : RETRY_MS_MIN
      this.#retryAtMs = clock.nowMs() + this.#retryMs
    }
    this.position = upTo
    this.#seen = Math.max(this.#seen, upTo)
    this.#advanced.ring()
    onChange()
    await table.setMark(COPIED, this.#retryFrom ?? upTo)
  }

  /** A change may be a use at another node, and then counts as one in this store. A retry does not. */
  async #missingOf(blobs: readonly BlobRef[]): Promise<BlobRef[]> {
    const { store } = this.#deps
    if (this.position >= this.#seen) return store.missing(blobs)
    const isHere = await Promise.all(blobs.map(({ digest }) => store.has(digest)))
    return blobs.filter((_, at) => isHere[at] !== true)
  }

  /** False if another try may bring more of them. */
  async #fetch(missing: readonly BlobRef[]): Promise<boolean> {
    const { peers } = this.#deps
    if (missing.length === 0) return true
    try {
      const count = await peers.gather(missing)
      this.problem = undefined
      return count >= missing.length || peers.unreached.length === 0
    } catch (error) {
      this.problem = messageOf(error)
      return false
    }
  }
}
