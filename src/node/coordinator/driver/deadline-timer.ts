/** Wakes the scheduler at its next deadline. */
import type { Clock, Timer } from '../../../base/clock.ts'

/** This process, or its machine, stood still if a timer is so late. */
const LATE_MS = 2_000
/** Time to read what nodes said meanwhile: their leases would count as over otherwise. */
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

  /** Calls `onDeadline` at this time, unless it is to be called sooner anyway. */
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
