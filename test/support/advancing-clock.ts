/** A clock that runs in real time, and that a test can advance. */
import { systemClock, type Clock, type Timer } from '../../src/base/clock.ts'

export class AdvancingClock implements Clock {
  readonly #clock = systemClock()
  /** For each pending timer, a function that sets it again for the time that remains. */
  readonly #pending = new Set<() => void>()
  #advancedMs = 0

  nowMs(): number {
    return this.#clock.nowMs() + this.#advancedMs
  }
  wallMs(): number {
    return this.#clock.wallMs() + this.#advancedMs
  }

  setTimer(delayMs: number, fire: () => void): Timer {
    const atMs = this.nowMs() + delayMs
    const arm = (leftMs: number): Timer =>
      this.#clock.setTimer(leftMs, () => {
        cancel()
        fire()
      })
    let timer = arm(delayMs)
    const cancel = (): void => {
      timer.cancel()
      this.#pending.delete(rearm)
    }
    const rearm = (): void => {
      timer.cancel()
      timer = arm(atMs - this.nowMs())
    }
    this.#pending.add(rearm)
    return { cancel }
  }

  /** Advances both the wall clock and the monotonic one. Each timer that has become due fires once. */
  advance(ms: number): void {
    this.#advancedMs += ms
    for (const rearm of this.#pending) rearm()
  }
}
