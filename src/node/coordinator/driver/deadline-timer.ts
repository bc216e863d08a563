/** Wakes the scheduler at its next deadline. */
import type { Clock, Timer } from '../../../base/clock.ts'

/** Timer delay that indicates that the process or machine was suspended. */
const LATE_MS = 2_000
/** Grace period after a suspension, to read pending node messages before expiring their leases. */
const HEAR_MS = 2_000

export class DeadlineTimer {
  readonly #clock: Clock
  readonly #onDeadline: () => void
  #timer: Timer | undefined
  #atMs = Number.POSITIVE_INFINITY

  constructor(clock: Clock, onDeadline: () => void) {
    this.#clock = clock
    this.#onDeadline = onDeadline
  }

  /** Schedules `onDeadline` for this time, unless it is already scheduled earlier. */
  wakeAt(atMs: number): void {
    if (this.#atMs <= atMs) return
    this.stop()
    this.#atMs = atMs
    const dueMs = Math.max(atMs, this.#clock.nowMs())
    this.#timer = this.#clock.setTimer(dueMs - this.#clock.nowMs(), () => {
      if (this.#clock.nowMs() - dueMs <= LATE_MS) return this.#fire()
      this.#atMs = Number.NEGATIVE_INFINITY
      this.#timer = this.#clock.setTimer(HEAR_MS, () => this.#fire())
    })
  }

  stop(): void {
    this.#timer?.cancel()
    this.#timer = undefined
    this.#atMs = Number.POSITIVE_INFINITY
  }

  #fire(): void {
    this.stop()
    this.#onDeadline()
  }
}
