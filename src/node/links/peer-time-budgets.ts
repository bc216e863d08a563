/**
 * Per-peer budgets of main thread time.
 *
 * Handling time is counted rather than frames or bytes, since time is what one peer's traffic costs the others. It is
 * charged afterwards, and reading from a peer that is over budget pauses. Nothing is rejected or dropped: backpressure
 * holds the data at the sender.
 */
import type { Clock } from '../../base/clock.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'

/** Maximum pause for a peer. Must stay well below 30 s, after which an idle link counts as dead and leases end. */
const PAUSE_MS_MAX = 5_000
/** Maximum wall time charged beyond an event loop turn's CPU time, so that no peer pays for a stalled machine. */
const WAITED_MS_MAX = 50

export interface PeerTimeBudgetsDeps {
  readonly clock: Clock
  /** High-resolution clock, since most event loop turns take less than a millisecond. */
  readonly exactMs: () => number
  /** Returns this thread's CPU time, which is too coarse to measure a short event loop turn. */
  readonly threadMs: () => number
}

export interface TimeBudget {
  /** Milliseconds of budget added per second. */
  readonly perSecond: number
  /** Maximum accumulated budget, in milliseconds. */
  readonly burst: number
}

export class PeerTimeBudgets {
  readonly #deps: PeerTimeBudgetsDeps
  readonly #buckets: TokenBuckets
  readonly #weightOf: (key: string) => number
  #isCounting = false

  /** `weightOf` returns the multiplier for a key's budget. */
  constructor(
    deps: PeerTimeBudgetsDeps,
    share: TimeBudget,
    weightOf: (key: string) => number = () => 1,
  ) {
    this.#deps = deps
    this.#buckets = new TokenBuckets(share)
    this.#weightOf = weightOf
  }

  /** Charges the rest of this event loop turn, including microtasks, to `key`. Does nothing if already charging. */
  begin(key: string): void {
    if (this.#isCounting) return
    this.#isCounting = true
    const { exactMs, threadMs, clock } = this.#deps
    const startedMs = exactMs()
    const computedMs = threadMs()
    // A nextTick scheduled from a microtask runs after the microtask queue has drained.
    queueMicrotask(() =>
      process.nextTick(() => {
        this.#isCounting = false
        const turnMs = Math.min(exactMs() - startedMs, threadMs() - computedMs + WAITED_MS_MAX)
        this.#buckets.spend(key, turnMs / this.#weightOf(key), clock.nowMs())
      }),
    )
  }

  /** Refunds time to `key` for work that should not count against its budget. */
  forgive(key: string, ms: number): void {
    this.#buckets.spend(key, -ms / this.#weightOf(key), this.#deps.clock.nowMs())
  }

  /** Returns how long to pause reading from `key`; 0 if it has budget left. */
  waitMs(key: string): number {
    return Math.min(PAUSE_MS_MAX, this.#buckets.waitMs(key, this.#deps.clock.nowMs()))
  }

  /** Runs `callback`, charged to `key`, in the next event loop turn or once `key` is within its budget again. */
  next(key: string, callback: () => void): void {
    const turn = (): void => {
      this.begin(key)
      callback()
    }
    // The cost of the current event loop turn is known only after it ends.
    setImmediate(() => {
      const waitMs = this.waitMs(key)
      if (waitMs === 0) turn()
      else this.#deps.clock.setTimer(waitMs, turn)
    })
  }
}
