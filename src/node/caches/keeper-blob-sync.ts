/**
 * Ensures that a keeper (a node that stores the caches' values) has the blobs of every entry in its index. One goal
 * follows the change log. A second retries the gaps, the log ranges whose blobs did not arrive, and audits the whole
 * log for blobs that were lost later.
 */
import type { Clock } from '../../base/clock.ts'
import { copyRetryMs } from '../../base/copy-retry.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { EntryTable } from '../../store/caches/entry-table.ts'
import type { CacheEntry } from '../../wire/caches/cache-messages.ts'
import type { CopyReason } from '../../wire/blobs/copies.ts'
import {
  sumMissingCopies,
  type MissingCopies,
  type ReplicationGoalHandle,
} from '../blobs/copy-goal.ts'
import type { Replicator } from '../blobs/replicator.ts'

const BATCH = 256
/** Maximum number of change log ranges awaiting a retry; further failures extend the last range. */
const GAPS_MAX = 256
/** How long blobs without a source are retried. Retries continue while any cache node is offline. */
const UNAVAILABLE_MS = 3600_000
const FIRST_AUDIT_MS = 600_000
const AUDIT_MS = 24 * 3600_000
/** A periodic audit reads this many batches per round, 18 million entries a day, and resumes after a restart. */
const AUDIT_BATCHES_MAX = 512

export interface BlobFetchPass {
  /** First try, retry, or full rescan. Only a first try marks local blobs as used, as another node may have used them. */
  readonly kind: 'new' | 'retry' | 'audit'
  /** The time since the first failure. */
  readonly failedForMs: number
}

export interface KeeperBlobSyncOptions {
  readonly reason: CopyReason
  /** Storage key of the change log position up to which no blob downloads are pending. */
  readonly mark: string
  readonly gatherMs: () => number | undefined
  /** Downloads the blobs of these entries that the store lacks. */
  readonly fetch: (
    entries: readonly CacheEntry[],
    pass: BlobFetchPass,
    signal: AbortSignal,
  ) => Promise<MissingCopies>
}

interface KeeperGoalDeps {
  readonly clock: Clock
  readonly replicator: Replicator
  readonly table: Pick<EntryTable, 'head' | 'changes' | 'changesAtMost' | 'markOf' | 'setMark'>
  readonly isKeeper: () => boolean
  readonly isPeerOffline: () => boolean
  /** Called when the change log position or the number of missing blobs has changed. */
  readonly onChange: () => void
}

interface Gap {
  readonly after: number
  readonly upTo: number
  readonly sinceMs: number
  shortfall: MissingCopies
  failureCount: number
  /** When to retry these entries' missing blobs: after half the backoff, so that the next repair run includes them. */
  dueAtMs: number
}

export class KeeperBlobSync implements AsyncDisposable {
  readonly #deps: KeeperGoalDeps
  readonly #kind: KeeperBlobSyncOptions
  readonly #following: ReplicationGoalHandle
  readonly #repairing: ReplicationGoalHandle
  readonly #advanced: ConditionVariable
  /** Change log position up to which a download of every entry's blobs has been attempted. */
  #position: number
  #gaps: Gap[] = []
  #auditAtMs: number
  #hasLostBlobs = false
  #changeCount = 0

  constructor(deps: KeeperGoalDeps, kind: KeeperBlobSyncOptions) {
    const { clock, table, replicator, isKeeper } = deps
    const { reason } = kind
    this.#deps = deps
    this.#kind = kind
    this.#advanced = new ConditionVariable(clock)
    this.#position = table.markOf(kind.mark)
    this.#auditAtMs = clock.nowMs() + FIRST_AUDIT_MS
    this.#following = replicator.watch({
      reason,
      get gatherMs() {
        return kind.gatherMs()
      },
      repair: (signal) => this.#follow(signal),
      shortfall: () => ({ waiting: isKeeper() ? table.changesAtMost(this.#position) : 0 }),
    })
    this.#repairing = replicator.watch({
      reason,
      roundMs: FIRST_AUDIT_MS,
      repair: (signal) => this.#repair(signal),
      shortfall: () => this.shortfall,
    })
  }

  get shortfall(): MissingCopies {
    return sumMissingCopies(this.#gaps.map(({ shortfall }) => shortfall))
  }

  /** Change log position up to which this node has all blobs, except blobs that no connected node has. */
  get copiedUpTo(): number {
    return Math.min(
      this.#position,
      ...this.#gaps.flatMap(({ after, shortfall }) => (shortfall.waiting > 0 ? after : [])),
    )
  }

  logGrew(): void {
    if (this.#deps.isKeeper()) this.#following.wake()
  }

  /** Rechecks the whole change log for missing blobs now. Call this when the store has dropped corrupt blobs. */
  auditNow(): void {
    this.#hasLostBlobs = true
    this.#repairing.wake()
  }

  /** Waits until one download has been attempted for the blobs of every cache entry now in the change log. */
  async untilTried(limitMs: number): Promise<void> {
    const { table, isKeeper } = this.#deps
    const { head } = table
    await this.#advanced.until(() => !isKeeper() || this.#position >= head, limitMs)
  }

  async #follow(signal: AbortSignal): Promise<boolean> {
    const { table, isKeeper } = this.#deps
    if (!isKeeper()) {
      // Reset the copying progress, since the store may evict any blob before this node is a keeper again.
      this.#position = 0
      this.#gaps = []
      await this.#save()
    }
    for (const { head } = table; isKeeper() && this.#position < head;) {
      this.#position = await this.#tryBatch(this.#position, 'new', signal)
      this.#advanced.ring()
      await this.#save()
    }
    return true
  }

  /** Fetches the blobs for one batch of change log entries, and returns the log position after the batch. */
  async #tryBatch(
    after: number,
    kind: BlobFetchPass['kind'],
    signal: AbortSignal,
  ): Promise<number> {
    const { clock, table } = this.#deps
    const { entries, upTo } = await table.changes(after, BATCH)
    const shortfall = await this.#kind.fetch(entries, { kind, failedForMs: 0 }, signal)
    signal.throwIfAborted()
    const { waiting, unavailable = 0 } = shortfall
    // Schedule no retry after a full rescan: it also finds blobs that every node has evicted. The next rescan retries.
    if (kind === 'audit' || waiting + unavailable === 0) return upTo
    const last = this.#gaps.length < GAPS_MAX ? undefined : this.#gaps.pop()
    this.#gaps.push({
      after: last?.after ?? after,
      upTo,
      sinceMs: clock.nowMs(),
      failureCount: 1,
      dueAtMs: clock.nowMs() + copyRetryMs(1) / 2,
      shortfall: last === undefined ? shortfall : sumMissingCopies([last.shortfall, shortfall]),
    })
    this.#repairing.wake()
    return upTo
  }

  async #repair(signal: AbortSignal): Promise<boolean> {
    const { clock, replicator } = this.#deps
    const haveNodesChanged = this.#changeCount !== replicator.changeCount
    this.#changeCount = replicator.changeCount
    // Retry only the downloads that are due: a new failure triggers this run, but must not cut older backoffs short.
    for (const gap of this.#gaps.toReversed())
      if (haveNodesChanged || clock.nowMs() >= gap.dueAtMs) await this.#retry(gap, signal)
    if (this.#hasLostBlobs || clock.nowMs() >= this.#auditAtMs) await this.#audit(signal)
    return this.#gaps.length === 0
  }

  async #audit(signal: AbortSignal): Promise<void> {
    const { clock, table, isKeeper } = this.#deps
    const [mark, end] = [`audit of ${this.#kind.mark}`, this.#position]
    let [at, left] = this.#hasLostBlobs ? [0, Infinity] : [table.markOf(mark), AUDIT_BATCHES_MAX]
    this.#hasLostBlobs = false
    // Half a round, so that the next round is not too early.
    this.#auditAtMs = clock.nowMs() + FIRST_AUDIT_MS / 2
    for (; at < end && left > 0 && isKeeper(); left--)
      at = await this.#tryBatch(at, 'audit', signal)
    if (at >= end) this.#auditAtMs = clock.nowMs() + AUDIT_MS
    await table.setMark(mark, at < end ? at : 0)
  }

  async #retry(gap: Gap, signal: AbortSignal): Promise<void> {
    const { clock, table, isPeerOffline } = this.#deps
    const failedForMs = clock.nowMs() - gap.sinceMs
    let sum: MissingCopies = { waiting: 0 }
    for (let at = gap.after; at < gap.upTo;) {
      const { entries, upTo } = await table.changes(at, Math.min(BATCH, gap.upTo - at))
      sum = sumMissingCopies([
        sum,
        await this.#kind.fetch(entries, { kind: 'retry', failedForMs }, signal),
      ])
      signal.throwIfAborted()
      at = upTo
    }
    gap.shortfall = sum
    gap.failureCount += 1
    gap.dueAtMs = clock.nowMs() + copyRetryMs(gap.failureCount) / 2
    const mayAppear =
      (sum.unavailable ?? 0) > 0 && (failedForMs < UNAVAILABLE_MS || isPeerOffline())
    if (sum.waiting === 0 && !mayAppear) this.#gaps = this.#gaps.filter((other) => other !== gap)
    await this.#save()
  }

  async #save(): Promise<void> {
    const { table, onChange } = this.#deps
    const position = this.#gaps[0]?.after ?? this.#position
    onChange()
    if (table.markOf(this.#kind.mark) !== position) await table.setMark(this.#kind.mark, position)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#following, this.#repairing].map((one) => one[Symbol.asyncDispose]()))
  }
}
