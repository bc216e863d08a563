/**
 * Replication goal that frees disk space on a full node without the store role. Moves blobs that are retained only for
 * requests to store nodes, least recently used first, in small batches.
 */
import type { Logger } from 'pino'
import { SerialQueue } from '../../io/async/serial-queue.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { retainedToBlobEntry } from '../../store/incomplete-entries.ts'
import type { RetainedEntry } from '../../store/retention/retained-entry.ts'
import { countMissingCopies, type ReplicationGoal, type MissingCopies } from './copy-goal.ts'
import type { FailedCopy } from './copy-routes.ts'
import type { Replicator } from './replicator.ts'

/** How many entries are moved before the free space is checked again. */
const ENTRIES_AT_ONCE = 32
/** Poll interval while the store is full: no event signals that blobs were released or that a store node has space. */
const FULL_ROUND_MS = 5_000

interface SpaceGoalDeps {
  readonly log: Logger
  readonly store: Pick<FsBlobStore, 'space' | 'onSpace' | 'keptForOthers' | 'leaveToOthers'>
  readonly replicator: Replicator
  /** Reports why no entry can be moved; an empty text when entries are moved again. */
  readonly onProblem: (problem: string) => void
}

export class DiskOffloadGoal implements ReplicationGoal, AsyncDisposable {
  readonly reason = 'space'
  readonly #deps: SpaceGoalDeps
  readonly #stack = new AsyncDisposableStack()
  #missing: readonly FailedCopy[] = []
  #hasProblem = false

  constructor(deps: SpaceGoalDeps) {
    this.#deps = deps
    const watched = this.#stack.use(deps.replicator.watch(this))
    this.#stack.use(deps.store.onSpace(() => watched.wake()))
  }

  get roundMs(): number | undefined {
    return this.#deps.store.space().state === 'full' ? FULL_ROUND_MS : undefined
  }

  async repair(signal: AbortSignal): Promise<boolean> {
    const { store, onProblem } = this.#deps
    while (store.space().state === 'full') {
      const problem = await this.#moveSome(signal)
      if (problem !== undefined) {
        this.#hasProblem = true
        onProblem(problem)
        return false
      }
      this.#clearProblem()
    }
    this.#clearProblem()
    return true
  }

  #clearProblem(): void {
    if (this.#hasProblem) this.#deps.onProblem('')
    this.#hasProblem = false
    this.#missing = []
  }

  /** Moves one batch of entries to store nodes. Returns the reason if no entry could be moved. */
  async #moveSome(signal: AbortSignal): Promise<string | undefined> {
    const { log, store, replicator } = this.#deps
    const kept = await store.keptForOthers(ENTRIES_AT_ONCE)
    const copied: RetainedEntry[] = []
    const leaving = new SerialQueue()
    const leaveCopied = async (): Promise<void> => {
      if (copied.length === 0) return
      signal.throwIfAborted()
      const stats = await store.leaveToOthers(copied.splice(0))
      log.info({ ...stats }, 'blobs were left to store nodes, since this node is full')
    }
    // Copy each entry separately, since a store node may have space for only some. None waits for the slowest
    // transfer before it is deleted here, since the store node may lose its copy meanwhile.
    const results = await Promise.all(
      kept.map(async (entry) => {
        const entries = [retainedToBlobEntry(entry)]
        const failed = await replicator.copy({ reason: this.reason, entries }, signal)
        if (failed.length > 0) return failed
        copied.push(entry)
        await leaving.run(leaveCopied)
        return []
      }),
    )
    signal.throwIfAborted()
    this.#missing = results.flat()
    if (results.some((failed) => failed.length === 0)) return undefined
    const { problem } = this.shortfall()
    if (problem === undefined) return 'it has no blobs that could move to a store node'
    return this.#missing.every(({ cause }) => cause === 'no store')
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
