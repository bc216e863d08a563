/** Replication goal for untracked blobs, such as the logs of failed jobs: uploads each to a store node once. */
import { COPY_TRIES_MAX } from '../../base/copy-retry.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { isBlobEntry, type BlobEntry } from '../../store/incomplete-entries.ts'
import type { CopyReason } from '../../wire/blobs/copies.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { COPY_BATCH_DELAY_MS, type ReplicationGoal, type MissingCopies } from './copy-goal.ts'
import { wasTried, type CopyBlobsFunction } from './copy-routes.ts'

/** Maximum number of entries awaiting upload; the oldest is dropped and never replicated. */
export const COPY_BACKLOG_MAX = 4_096

export class CopyBacklog implements ReplicationGoal {
  readonly reason: CopyReason
  readonly gatherMs = COPY_BATCH_DELAY_MS
  readonly #copy: CopyBlobsFunction
  readonly #waiting = new BoundedMap<Digest, { readonly entry: BlobEntry; failureCount: number }>(
    COPY_BACKLOG_MAX,
  )
  #problem: string | undefined

  constructor(reason: CopyReason, copy: CopyBlobsFunction) {
    this.reason = reason
    this.#copy = copy
  }

  /** Queues entries for upload. Returns whether to start uploading; after a failure, they wait for the retry. */
  add(entries: readonly Entry[]): boolean {
    for (const entry of entries.filter(isBlobEntry))
      this.#waiting.setNewest(entry.digest, { entry, failureCount: 0 })
    return this.#waiting.size > 0 && this.#problem === undefined
  }

  async repair(signal: AbortSignal): Promise<boolean> {
    const batch = [...this.#waiting.values()]
    const missing = await this.#copy(
      batch.map(({ entry }) => entry),
      signal,
    )
    const failed = missing.filter(wasTried)
    const again = new Set(failed.map(({ entry }) => entry))
    for (const one of batch)
      if (!again.has(one.entry) || ++one.failureCount >= COPY_TRIES_MAX)
        this.#waiting.delete(one.entry.digest)
    this.#problem = this.#waiting.size === 0 ? undefined : failed[0]?.problem
    return this.#waiting.size === 0
  }

  shortfall(): MissingCopies {
    return { waiting: this.#waiting.size, problem: this.#problem }
  }
}
