/**
 * Tracks jobs with a pending action cache lookup. Most will be queued in a moment, so lower-ranked jobs wait briefly
 * instead of taking the best node.
 */
import { IndexedHeap, type HeapMember } from '../../base/indexed-heap.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { FairShareScoreCache } from './scores.ts'
import type { QueueItem } from './classes.ts'
import type { Job } from '../state/model.ts'
import { compareRank, rankOf, type Rank } from './rank.ts'

/** Maximum time that a job waits for another job's cache lookup. */
export const LOOKUP_GRACE_MS = 25
/** Maximum number of tracked lookups; no job waits for the rest. */
const PENDING_MAX = 50_000
/** Jobs shorter than this never wait for lookups, since they free their node quickly. */
const DURATION_MS_MIN = 500

interface Pending extends HeapMember {
  readonly job: Job
  readonly user: string
  readonly rank: Rank
  readonly sinceMs: number
}

export class PendingCacheLookups {
  readonly #context: SchedulerContext
  readonly #scores: FairShareScoreCache
  readonly #heap = new IndexedHeap<Pending>((a, b) => compareRank(a.rank, b.rank))
  readonly #byJob = new Map<Job, Pending>()

  /** Number of lookups that have finished or exceeded the grace period. */
  endCount = 0

  constructor(context: SchedulerContext, scores: FairShareScoreCache) {
    this.#context = context
    this.#scores = scores
  }

  begun(job: Job): void {
    this.ended(job)
    const [step] = job.waiters
    if (step === undefined || this.#byJob.size >= PENDING_MAX) return
    const pending = {
      job,
      user: step.request.wire.user,
      rank: rankOf(job, this.#context.state.estimates.of(step.derivation)),
      sinceMs: this.#context.eventTime.nowMs,
      heapAt: -1,
    }
    this.#byJob.set(job, pending)
    this.#heap.add(pending)
  }

  ended(job: Job): void {
    const pending = this.#byJob.get(job)
    if (pending === undefined) return
    this.endCount += 1
    this.#byJob.delete(job)
    this.#heap.remove(pending)
  }

  /** Returns until when the job should wait for a higher-ranked job's lookup; undefined if there is none. */
  waitedForBy({ rank, user, estimate }: QueueItem): number | undefined {
    if (estimate.durationMs < DURATION_MS_MIN) return undefined
    for (let first = this.#heap.first; first !== undefined; first = this.#heap.first) {
      const untilMs = first.sinceMs + LOOKUP_GRACE_MS
      if (untilMs <= this.#context.eventTime.nowMs || first.job.phase !== 'lookup') {
        this.ended(first.job)
        continue
      }
      const { score } = this.#scores
      const isAhead =
        (first.user === user || score(first.user) <= score(user)) &&
        compareRank(first.rank, rank) < 0
      return isAhead ? untilMs : undefined
    }
    return undefined
  }
}
