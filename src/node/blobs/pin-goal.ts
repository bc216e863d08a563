/**
 * Replication goal for a store node's pins: keeps them complete locally, and copies them to a second store node to
 * repair damage from. The second copy is not pinned, but each walk marks it as recently used.
 */
import type { Clock } from '../../base/clock.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { retainedToBlobEntry, findIncompleteEntries } from '../../store/incomplete-entries.ts'
import type { BlobTransfers } from './blobs.ts'
import {
  COPY_BATCH_DELAY_MS,
  countMissingCopies,
  type ReplicationGoal,
  type MissingCopies,
} from './copy-goal.ts'
import { wasTried, downloadCopier, type FailedCopy } from './copy-routes.ts'
import type { Replicator } from './replicator.ts'

/** Interval between completeness checks of pinned trees. Changes of pins or store nodes also trigger a check. */
const WALK_MS = 24 * 3600_000
/** Pattern of the labels of image pins, whose replication the root manages. */
const IMAGE_LABEL = /^image \S+ for \S+$/

interface PinGoalDeps {
  readonly clock: Clock
  readonly store: FsBlobStore
  readonly blobs: BlobTransfers
  readonly replicator: Replicator
}

export class PinReplicationGoal implements ReplicationGoal, AsyncDisposable {
  readonly reason = 'pin'
  readonly gatherMs = COPY_BATCH_DELAY_MS
  readonly roundMs = 60_000
  readonly #deps: PinGoalDeps
  readonly #stack = new AsyncDisposableStack()
  #missing: readonly FailedCopy[] = []
  #walked: { readonly state: string; readonly atMs: number } | undefined

  constructor(deps: PinGoalDeps) {
    this.#deps = deps
    const watched = this.#stack.use(deps.replicator.watch(this))
    this.#stack.use(deps.store.pins.onAdded(() => watched.wake()))
    this.#stack.use(
      deps.store.onGone(({ reason }) => {
        if (reason !== 'damaged') return
        this.#walked = undefined
        watched.wake()
      }),
    )
  }

  async repair(signal: AbortSignal): Promise<boolean> {
    const { clock, store, blobs, replicator } = this.#deps
    const { reason } = this
    const entries = store.pins
      .list()
      .filter(({ label }) => !IMAGE_LABEL.test(label))
      .map(retainedToBlobEntry)
    const stores = entries.length === 0 ? [] : await blobs.index.stores(signal).catch(() => [])
    const state = [
      ...stores.map(({ peerId }) => peerId),
      ...entries.map(({ digest }) => digest),
    ].join()
    if (this.#walked?.state === state && clock.nowMs() - this.#walked.atMs < WALK_MS) return true
    this.#walked = { state, atMs: clock.nowMs() }
    const lacking = await findIncompleteEntries(store, entries)
    const notHere = await replicator.copy(
      { reason, entries: lacking, route: downloadCopier(blobs, []) },
      signal,
    )
    const notThere = stores.length === 0 ? [] : await replicator.copy({ reason, entries }, signal)
    this.#missing = [...notHere, ...notThere.filter(wasTried)]
    if (this.#missing.length > 0) this.#walked = undefined
    return this.#missing.length === 0
  }

  shortfall(): MissingCopies {
    return countMissingCopies(this.#missing)
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync()
  }
}
