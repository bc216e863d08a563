/** A clock that runs in real time, and that a test can advance by days. */
import { systemClock, type Clock, type Timer } from '../../../src/base/clock.ts'
import { HEARTBEAT_MS } from '../../../src/wire/work/work-messages.ts'

export const DAY_MS = 24 * 3600_000
/** Heartbeats renew certificates and switch machines, so they run faster than other timers. */
const HEARTBEAT_SPEEDUP = 10

export class Calendar implements Clock {
  readonly #clock = systemClock()
  /** For each pending timer, a function that sets it again for the time that remains. */
  readonly #pending = new Set<() => void>()
  #day: number
  #passedMs = 0

  /** Starts `day` days from now. */
  constructor(day = 0) {
    this.#day = day
  }

  get day(): number {
    return this.#day
  }
  nowMs(): number {
    return this.#clock.nowMs() + this.#passedMs
  }
  wallMs(): number {
    return this.#clock.wallMs() + this.#day * DAY_MS
  }

  setTimer(delayMs: number, fire: () => void): Timer {
    const atMs = this.nowMs() + (delayMs === HEARTBEAT_MS ? delayMs / HEARTBEAT_SPEEDUP : delayMs)
    let timer: Timer | undefined
    const cancel = (): void => {
      timer?.cancel()
      this.#pending.delete(set)
    }
    const set = (): void => {
      timer?.cancel()
      timer = this.#clock.setTimer(atMs - this.nowMs(), () => {
        cancel()
        fire()
      })
    }
    this.#pending.add(set)
    set()
    return { cancel }
  }

  /** Advances both the wall clock and the monotonic one. Each timer that has become due fires once. */
  pass(days: number): void {
    this.#day += days
    this.#passedMs += days * DAY_MS
    for (const set of this.#pending) set()
  }

  /** Advances only the wall clock, as when all machines are suspended. */
  suspend(days: number): void {
    this.#day += days
  }
}
