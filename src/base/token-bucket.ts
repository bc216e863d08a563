/** Token-bucket rate limiting per key. A balance may go negative, so costs can be charged after the fact. */
import { BoundedMap } from './bounded-map.ts'

const KEYS_MAX = 10_000

export interface TokenBucketOptions {
  readonly perSecond: number
  readonly burst: number
}

export class TokenBuckets {
  readonly #options: TokenBucketOptions
  readonly #buckets = new BoundedMap<string, { readonly tokens: number; readonly atMs: number }>(
    KEYS_MAX,
  )

  constructor(options: TokenBucketOptions) {
    this.#options = options
  }

  /** Returns the time until `key` has a token; 0 if it has one now. */
  waitMs(key: string, nowMs: number): number {
    const tokens = this.#tokens(key, nowMs)
    return tokens >= 1 ? 0 : Math.ceil(((1 - tokens) / this.#options.perSecond) * 1000)
  }

  /** Deducts `cost` tokens, even if the balance goes negative. A negative cost is a refund. */
  spend(key: string, cost: number, nowMs: number): void {
    const tokens = Math.min(this.#options.burst, this.#tokens(key, nowMs) - cost)
    this.#buckets.setNewest(key, { tokens, atMs: nowMs })
  }

  /** Takes one token and returns 0, or returns the time in ms until one is available. */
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
