/** A condition variable with timeouts. */
import type { Clock } from '../../base/clock.ts'

export class ConditionVariable {
  readonly #clock: Clock
  readonly #sleepers = new Set<() => void>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Wakes all current waiters. */
  ring(): void {
    for (const wake of this.#sleepers) wake()
  }

  onRing(listener: () => void): Disposable {
    this.#sleepers.add(listener)
    return { [Symbol.dispose]: () => this.#sleepers.delete(listener) }
  }

  /** Resolves when `ring` is next called, after `limitMs`, or when the signal aborts. */
  wait(limitMs: number, signal?: AbortSignal): Promise<void> {
    if (signal?.aborted === true) return Promise.resolve()
    return new Promise((resolve) => {
      const wake = (): void => {
        timer.cancel()
        signal?.removeEventListener('abort', wake)
        this.#sleepers.delete(wake)
        resolve()
      }
      const timer = this.#clock.setTimer(limitMs, wake)
      signal?.addEventListener('abort', wake)
      this.#sleepers.add(wake)
    })
  }

  /** Waits until the condition holds, rechecking it at each wake-up. Returns false on timeout. */
  async until(holds: () => boolean, limitMs: number, signal?: AbortSignal): Promise<boolean> {
    const endMs = this.#clock.nowMs() + limitMs
    while (!holds()) {
      const leftMs = endMs - this.#clock.nowMs()
      if (leftMs <= 0 || signal?.aborted === true) return false
      await this.wait(leftMs, signal)
    }
    return true
  }
}
