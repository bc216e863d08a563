/**
 * The outputs that wait to be saved in a bucket. Pure. It is not durable: the outputs of all known jobs are offered again
 * after a restart and after an overflow, and store nodes skip what the bucket has.
 */
import { COPY_TRIES_MAX, copyRetryMs } from '../../../base/copy-retry.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { BATCH_ENTRIES_MAX, type ContentRef } from '../../../wire/blobs/bucket.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { Entry } from '../../../wire/core/tree.ts'

const WAITING_MAX = 100_000
const RECENT_MAX = 100_000
/** Time after which a cache hit queues its outputs again, which protects them from garbage collection. */
const RECENT_MS = 3600_000
/** Once this fraction of the quota is written, saved outputs may have been evicted, so cache hits save them again. */
const RECENT_SHARE = 1 / 32

export interface QueuedOutput {
  readonly entry: ContentRef
  readonly failureCount: number
  readonly dueAtMs: number
}

export class BucketUploadQueue {
  readonly #known: () => Iterator<Entry>
  readonly #waiting = new Map<Digest, QueuedOutput>()
  /** Time at which each output was last assigned to a store node. */
  readonly #recent = new BoundedMap<Digest, number>(RECENT_MAX)
  #scan: Iterator<Entry> | undefined
  #needsScan = true
  #writtenShare = 0

  /** `known` iterates over the outputs of all jobs in the scheduler. */
  constructor(known: () => Iterator<Entry>) {
    this.#known = known
  }

  get size(): number {
    return this.#waiting.size
  }

  add(entry: Entry, nowMs: number): void {
    if (entry.kind === 'symlink' || entry.size === 0) return
    const { digest, size, kind } = entry
    if (nowMs - (this.#recent.get(digest) ?? -Infinity) < RECENT_MS) return
    this.#put({ entry: { digest, size, kind }, failureCount: 0, dueAtMs: nowMs })
  }

  /** Queues a rebuilt output even if it was saved recently, since the saved copy may have been lost. */
  renew(entry: Entry, nowMs: number): void {
    if (entry.kind !== 'symlink') this.#recent.delete(entry.digest)
    this.add(entry, nowMs)
  }

  /** Counts an upload to the bucket. `share` is its size as a fraction of the quota left by pins and images. */
  noteWritten(share: number): void {
    this.#writtenShare += share
    if (this.#writtenShare < RECENT_SHARE) return
    this.#writtenShare = 0
    this.#recent.clear()
  }

  /** Queues all known outputs again, after the bucket has lost objects. */
  startOver(nowMs: number): void {
    this.#recent.clear()
    this.#scan = undefined
    this.#needsScan = true
    this.#scanSome(nowMs)
  }

  #put(queued: QueuedOutput): void {
    if (this.#waiting.size < WAITING_MAX) this.#waiting.set(queued.entry.digest, queued)
    else this.#needsScan = true
  }

  take(nowMs: number): QueuedOutput[] {
    this.#scanSome(nowMs)
    const due = this.#waiting.values().filter(({ dueAtMs }) => dueAtMs <= nowMs)
    const batch = due.take(BATCH_ENTRIES_MAX).toArray()
    for (const { entry } of batch) {
      this.#waiting.delete(entry.digest)
      this.#recent.setNewest(entry.digest, nowMs)
    }
    return batch
  }

  #scanSome(nowMs: number): void {
    if (this.#waiting.size > WAITING_MAX / 2) return
    if (this.#scan === undefined && this.#needsScan) {
      this.#scan = this.#known()
      this.#needsScan = false
    }
    for (let count = 0; this.#scan !== undefined && count < 4 * BATCH_ENTRIES_MAX; count++) {
      const next = this.#scan.next()
      if (next.done === true) this.#scan = undefined
      else this.add(next.value, nowMs)
    }
  }

  /** Requeues a batch that its node did not finish. */
  giveBack(batch: readonly QueuedOutput[]): void {
    for (const queued of batch) this.#put(queued)
  }

  /** Schedules retries for the batch's failed outputs. Returns the number that have run out of retries. */
  finish(batch: readonly QueuedOutput[], failed: ReadonlySet<Digest>, nowMs: number): number {
    let lostCount = 0
    for (const { entry, failureCount } of batch) {
      if (!failed.has(entry.digest) || this.#waiting.has(entry.digest)) continue
      this.#recent.delete(entry.digest)
      const waitMs = copyRetryMs(failureCount + 1)
      if (failureCount + 1 >= COPY_TRIES_MAX) lostCount += 1
      else this.#put({ entry, failureCount: failureCount + 1, dueAtMs: nowMs + waitMs })
    }
    return lostCount
  }
}
