/** The interface between the replicator and the components of a node that know which copies should exist. */
import type { CopyReason } from '../../wire/blobs/copies.ts'
import type { FailedCopy } from './copy-routes.ts'

/** How long background copies are delayed so that they can be batched. */
export const COPY_BATCH_DELAY_MS = 1_000

/** Summary of the blob copies that are still missing. See `ReplicationStatus` for the fields. */
export interface MissingCopies {
  readonly waiting: number
  readonly unavailable?: number
  readonly problem?: string | undefined
}

export interface ReplicationGoal {
  readonly reason: CopyReason
  /** Delay before each call of `repair`, which batches changes. */
  readonly gatherMs?: number | undefined
  /** Maximum interval between calls of `repair`; an hour by default. */
  readonly roundMs?: number | undefined
  /** Compares the present state with the wanted one, and copies the difference. Returns false to be retried. */
  repair(signal: AbortSignal): Promise<boolean>
  shortfall(): MissingCopies
}

export interface ReplicationGoalHandle extends AsyncDisposable {
  /** Schedules a call of `ReplicationGoal.repair`. Call this when the set of wanted copies has changed. */
  wake(): void
}

export const countMissingCopies = (missing: readonly FailedCopy[]): MissingCopies => ({
  waiting: missing.length,
  problem: missing[0]?.problem,
})

export const sumMissingCopies = (all: readonly MissingCopies[]): MissingCopies => ({
  waiting: all.reduce((sum, { waiting }) => sum + waiting, 0),
  unavailable: all.reduce((sum, { unavailable = 0 }) => sum + unavailable, 0),
  problem: all.find(({ problem }) => problem !== undefined)?.problem,
})
