/** One session's slots on this worker for jobs with equal requirements, and the queue that they share. */
import type { Clock } from '../../base/clock.ts'
import type { SlotJob } from '../../wire/work/slot-leases.ts'
import type { IncomingDirectJob } from './job-lease.ts'
import type { Slot } from './slot.ts'

/** Maximum queued jobs; further ones are rejected. A client sends two per slot, possibly before the leases arrive. */
const QUEUED_MAX = 1_024
/** A job that has been queued this long is rejected, since another worker may be idle by then. */
const QUEUED_MS_MAX = 2_000
const STAYING_MS_MAX = 20_000

export class SlotJobQueue {
  /** The slots that take jobs. The oldest idle one gets the next job, so that surplus slots stay idle and end. */
  readonly slots = new Set<Slot>()
  readonly #queue = new Set<(slot: Slot | undefined) => void>()
  readonly #clock: Clock

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Queues and runs a job. Returns its report, or undefined if it did not start. */
  async run(job: IncomingDirectJob): Promise<SlotJob | undefined> {
    if (job.dropped.aborted || this.#queue.size >= QUEUED_MAX) return undefined
    return await new Promise((resolve) => {
      const start = (slot: Slot | undefined): void => {
        this.#queue.delete(start)
        timer.cancel()
        job.dropped.removeEventListener('abort', drop)
        resolve(slot?.run(job))
      }
      const drop = (): void => start(undefined)
      const timer = this.#clock.setTimer(job.staysQueued ? STAYING_MS_MAX : QUEUED_MS_MAX, drop)
      job.dropped.addEventListener('abort', drop)
      this.#queue.add(start)
      this.dispatch()
    })
  }

  /** Starts queued jobs in idle slots. Call when a slot is added, becomes idle or is recalled. */
  dispatch(): void {
    for (const start of this.#queue) {
      const slot = this.slots.values().find((each) => each.isIdle && each.checkLease())
      if (slot === undefined && this.slots.size > 0) return
      // The lease check may have re-entered `dispatch`, which may have dequeued this job already.
      if (this.#queue.has(start)) start(slot)
    }
  }
}
