/**
 * Admission control for inbound connections that have not completed the handshake. No I/O.
 *
 * A handshake costs this node milliseconds and the dialer almost nothing, so handshakes are rate-limited per address.
 * Accepted peers are refunded, so a whole site can reconnect at once.
 */
import { addressPrefixOf } from '../../base/address-prefix.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'

/** Handshake rate limit per address. The burst allows for many nodes behind one NAT. */
const HANDSHAKES = { perSecond: 10, burst: 200 }
/** Limit on how often one peer's successful handshakes are exempted from the handshake rate limit. */
const RETURNS = { perSecond: 0.2, burst: 16 }
export const PENDING_HANDSHAKES_MAX = 200
/** Time after which an unfinished handshake may be dropped for a new connection, if `PENDING_HANDSHAKES_MAX` is reached. */
const GREETED_WITHIN_MS = 2_000

export class HandshakeLimiter<C extends object> {
  readonly #handshakes = new TokenBuckets(HANDSHAKES)
  readonly #returns = new TokenBuckets(RETURNS)
  /** Connections with a pending handshake, oldest first. */
  readonly #open = new Map<C, { readonly network: string; readonly sinceMs: number }>()

  /** Returns whether the connection may start a handshake. Calls `drop` with any connection evicted to admit it. */
  admit(connection: C, address: string, nowMs: number, drop: (oldest: C) => void): boolean {
    const network = addressPrefixOf(address)
    if (this.#handshakes.waitMs(network, nowMs) > 0) return false
    const [oldest] = this.#open
    if (this.#open.size >= PENDING_HANDSHAKES_MAX && oldest !== undefined) {
      const [slow, { sinceMs }] = oldest
      if (nowMs - sinceMs < GREETED_WITHIN_MS) return false
      this.#open.delete(slow)
      drop(slow)
    }
    this.#handshakes.spend(network, 1, nowMs)
    this.#open.set(connection, { network, sinceMs: nowMs })
    return true
  }

  /** Records that the peer was accepted, so that its handshake does not count against the rate limit. */
  welcomed(connection: C, peerId: string, nowMs: number): void {
    const arrival = this.#open.get(connection)
    if (arrival !== undefined && this.#returns.take(peerId, nowMs) === 0)
      this.#handshakes.spend(arrival.network, -1, nowMs)
    this.#open.delete(connection)
  }

  /** Forgets a connection that was closed or rejected. */
  left(connection: C): void {
    this.#open.delete(connection)
  }
}
