/** A clock that stands still until a test steps it. */
import type { Clock } from '../../src/base/clock.ts'

export class ManualClock implements Clock {
  #nowMs = 0
  readonly #timers = new Set<{ readonly atMs: number; readonly fire: () => void }>()
  readonly #startWallMs: number

  constructor(startWallMs = 0) {
    this.#startWallMs = startWallMs
  }

  nowMs(): number {
    return this.#nowMs
  }
  wallMs(): number {
    return this.#startWallMs + this.#nowMs
  }
  setTimer(delayMs: number, fire: () => void) {
    const timer = { atMs: this.#nowMs + delayMs, fire }
    this.#timers.add(timer)
    return { cancel: () => void this.#timers.delete(timer) }
  }
  /** Delays of the timers that are set, from now. */
  pendingMs(): number[] {
    return [...this.#timers].map(({ atMs }) => atMs - this.#nowMs)
  }
  /** Advances the clock, firing each timer at its due time, including timers set meanwhile. */
  step(ms: number): void {
    const endMs = this.#nowMs + ms
    for (;;) {
      const [next] = [...this.#timers].toSorted((a, b) => a.atMs - b.atMs)
      if (next === undefined || next.atMs > endMs) break
      this.#timers.delete(next)
      this.#nowMs = Math.max(this.#nowMs, next.atMs)
      next.fire()
    }
    this.#nowMs = Math.max(this.#nowMs, endMs)
  }
  /** Simulates a paused process: the clock jumps, and overdue timers fire afterwards. */
  stand(ms: number): void {
    this.#nowMs += ms
    this.step(0)
  }
}
