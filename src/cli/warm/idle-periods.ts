/** Tells the resident process when it has been without a command for a pause, and for a working day. */
import type { Clock, Timer } from '../../base/clock.ts'

/** Background work, such as the renewal of the cache stamp, has ended by then. */
export const PAUSE_MS: number = 6 * 60_000
export const IDLE_MS: number = 10 * 60 * 60_000

interface IdleListeners {
  onPause(): void
  onEnd(): void
}

/** Has one timer at a time, so an idle process wakes up twice in all. */
export class IdlePeriods {
  readonly #clock: Clock
  readonly #listeners: IdleListeners
  #timer: Timer | undefined

  constructor(clock: Clock, listeners: IdleListeners) {
    this.#clock = clock
    this.#listeners = listeners
  }

  /** Starts the periods anew. With a limit up to `PAUSE_MS`, there is no pause. */
  start(limitMs: number): void {
    this.stop()
    const end = (): void => this.#listeners.onEnd()
    if (limitMs <= PAUSE_MS) this.#timer = this.#clock.setTimer(limitMs, end)
    else
      this.#timer = this.#clock.setTimer(PAUSE_MS, () => {
        this.#timer = this.#clock.setTimer(limitMs - PAUSE_MS, end)
        this.#listeners.onPause()
      })
  }

  stop(): void {
    this.#timer?.cancel()
  }
}
