/**
 * How much somebody may have of something: a burst at once, then so much a second. What costs more than there is
 * leaves a debt, so that what is known only afterwards can be paid for too. Pure.
 */
import { BoundedMap } from './bounded-map.ts'

/** Those who are remembered; of more the one that was seen longest ago begins anew. */
const KEYS_MAX = 10_000

export interface BucketOptions {
  readonly perSecond: number
  readonly burst: number
}

export class TokenBuckets {
  readonly #options: BucketOptions
  readonly #buckets = new BoundedMap<string, { readonly tokens: number; readonly atMs: number }>(
    KEYS_MAX,
  )

  constructor(options: BucketOptions) {
    this.#options = options
  }

  /** After how many ms `key` has a token, or another one; 0 while it has. */
  waitMs(key: string, nowMs: number): number {
    const tokens = this.#tokens(key, nowMs)
    return tokens >= 1 ? 0 : Math.ceil(((1 - tokens) / this.#options.perSecond) * 1000)
  }

  /** Takes so many tokens of `key`, whether it has them or not; fewer than none gives them back. */
  spend(key: string, cost: number, nowMs: number): void {
    const tokens = Math.min(this.#options.burst, this.#tokens(key, nowMs) - cost)
    this.#buckets.setNewest(key, { tokens, atMs: nowMs })
  }

  /** Takes one token of `key` where it has one; 0, or after how many ms there will be one. */
  take(key: string, nowMs: number): number {
    const waitMs = this.waitMs(key, nowMs)
    if (waitMs === 0) this.spend(key, 1, nowMs)
    return waitMs
  }

  #tokens(key: string, nowMs: number): number {
    const { perSecond, burst } = this.#options
    const before = this.#buckets.get(key)
    if (before === undefined) return burst
    return Math.min(burst, before.tokens + ((nowMs - before.atMs) / 1000) * perSecond)
  }
}
