/**
 * For whom this thread works, and who has to wait since it has worked for them more than their share.
 *
 * Whatever somebody sends, in however many pieces, costs the others the time that it takes to handle, so that is
 * what is counted: not frames, nor bytes. It is known afterwards, and paid for then: whoever is in debt is not
 * listened to for a while. Nothing is refused and nothing is lost; what waits, waits with who sent it.
 */
import type { Clock } from '../../base/clock.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'

/** Nobody is left alone for longer at a time: a link that is silent for 30 s counts as dead, and leases end. */
const PAUSE_MS_MAX = 5_000
/** A turn costs at most this much more than its processor time: no peer pays for a machine that stood still. */
const WAITED_MS_MAX = 50

export interface TimeSharesDeps {
  readonly clock: Clock
  /** With fractions: most of what is counted takes less than a millisecond. */
  readonly exactMs: () => number
  /** The processor time of this thread, which is too coarse for a short turn. */
  readonly threadMs: () => number
}

export interface Share {
  /** Of each second so many ms. */
  readonly perSecond: number
  /** So many ms at once, after a rest. */
  readonly burst: number
}

export class TimeShares {
  readonly #deps: TimeSharesDeps
  readonly #buckets: TokenBuckets
  readonly #weightOf: (key: string) => number
  #isCounting = false

  /** Who has a weight of 3 may use three times as much as the others. */
  constructor(deps: TimeSharesDeps, share: Share, weightOf: (key: string) => number = () => 1) {
    this.#deps = deps
    this.#buckets = new TokenBuckets(share)
    this.#weightOf = weightOf
  }

  /**
   * What is done from now to the end of this turn of the event loop is done for `key`, and all that follows from
   * it without waiting for anything. Within a turn that has begun already this does nothing.
   */
  begin(key: string): void {
    if (this.#isCounting) return
    this.#isCounting = true
    const { exactMs, threadMs, clock } = this.#deps
    const startedMs = exactMs()
    const computedMs = threadMs()
    // A tick that is asked for by a promise comes when no promise has anything left to do.
    queueMicrotask(() =>
      process.nextTick(() => {
        this.#isCounting = false
        const turnMs = Math.min(exactMs() - startedMs, threadMs() - computedMs + WAITED_MS_MAX)
        this.#buckets.spend(key, turnMs / this.#weightOf(key), clock.nowMs())
      }),
    )
  }

  /** Gives `key` time back: what it did was for somebody else. */
  forgive(key: string, ms: number): void {
    this.#buckets.spend(key, -ms / this.#weightOf(key), this.#deps.clock.nowMs())
  }

  /** How long `key` is not listened to; 0 while it has time left. */
  waitMs(key: string): number {
    return Math.min(PAUSE_MS_MAX, this.#buckets.waitMs(key, this.#deps.clock.nowMs()))
  }

  /** Calls back when it is the turn of `key`: in the next turn of the event loop, or when its debt is paid. */
  next(key: string, callback: () => void): void {
    const turn = (): void => {
      this.begin(key)
      callback()
    }
    // Only then is it known what the present turn has cost.
    setImmediate(() => {
      const waitMs = this.waitMs(key)
      if (waitMs === 0) turn()
      else this.#deps.clock.setTimer(waitMs, turn)
    })
  }
}
