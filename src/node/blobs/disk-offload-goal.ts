/**
 * Replication goal that frees disk space on a full node without the store role. Moves blobs that are retained only for
 * requests to store nodes, least recently used first, in small batches.
 */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { retainedToBlobEntry } from '../../store/incomplete-entries.ts'
import { countMissingCopies, type ReplicationGoal, type MissingCopies } from './copy-goal.ts'
import { NO_STORE_NODE_MESSAGE, type FailedCopy } from './copy-routes.ts'
import type { Replicator } from './replicator.ts'

/** How many entries are moved before the free space is checked again. */
const ENTRIES_AT_ONCE = 32
/** Poll interval while the store is full: no event signals that blobs were released or that a store node has space. */
const FULL_ROUND_MS = 5_000
/** Time without progress after which the node is reported as stuck. */
const STUCK_MS = 120_000

interface SpaceGoalDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: Pick<FsBlobStore, 'space' | 'onSpace' | 'keptForOthers' | 'leaveToOthers'>
  readonly replicator: Replicator
  /** Reports why no entry can be moved; an empty text when entries are moved again. */
  readonly onProblem: (problem: string, isStuck: boolean) => void
}

export class DiskOffloadGoal implements ReplicationGoal, AsyncDisposable {
  readonly reason = 'space'
  readonly #deps: SpaceGoalDeps
  readonly #stack = new AsyncDisposableStack()
  #missing: readonly FailedCopy[] = []
  #failsSinceMs: number | undefined

  constructor(deps: SpaceGoalDeps) {
    this.#deps = deps
    const watched = this.#stack.use(deps.replicator.watch(this))
    this.#stack.use(deps.store.onSpace(() => watched.wake()))
  }

  get roundMs(): number | undefined {
    return this.#deps.store.space().state === 'full' ? FULL_ROUND_MS : undefined
  }

  async repair(signal: AbortSignal): Promise<boolean> {
    const { clock, store, onProblem } = this.#deps
    while (store.space().state === 'full') {
      const problem = await this.#moveSome(signal)
      if (problem !== undefined) {
        this.#failsSinceMs ??= clock.nowMs()
        onProblem(problem, clock.nowMs() - this.#failsSinceMs >= STUCK_MS)
        return false
      }
      this.#clearProblem()
    }
    this.#clearProblem()
    return true
  }

  #clearProblem(): void {
    if (this.#failsSinceMs !== undefined) this.#deps.onProblem('', false)
    this.#failsSinceMs = undefined
    this.#missing = []
  }

  /** Moves one batch of entries to store nodes. Returns the reason if no entry could be moved. */
  async #moveSome(signal: AbortSignal): Promise<string | undefined> {
    const { log, store, replicator } = this.#deps
    const kept = await store.keptForOthers(ENTRIES_AT_ONCE)
    // Copy each entry separately, since a store node may have space for only some.
    const results = await Promise.all(
      kept.map((entry) =>
        replicator.copy({ reason: this.reason, entries: [retainedToBlobEntry(entry)] }, signal),
      ),
    )
    signal.throwIfAborted()
    this.#missing = results.flat()
    const moved = kept.filter((_, at) => results[at]?.length === 0)
    if (moved.length > 0) {
      log.info(
        { ...(await store.leaveToOthers(moved)) },
        'blobs were left to store nodes, since this node is full',
      )
      return undefined
    }
    const { problem } = this.shortfall()
    if (problem === undefined) return 'it has no blobs that could move to a store node'
    return problem === NO_STORE_NODE_MESSAGE
      ? 'no store node is there to take what requests need'
      : `no store node takes what requests need: ${problem}`
  }

  shortfall(): MissingCopies {
    return countMissingCopies(this.#missing)
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync()
  }
}
