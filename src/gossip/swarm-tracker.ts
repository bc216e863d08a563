/**
 * Who is fetching which big blob: those that have parts of it. Asking who has it is joining, so a crowd that
 * wants the same blob at once costs one question each; whoever does not ask again in time has left.
 *
 * Bounded in blobs, in peers of each, and in blobs of one peer; the one that was joined longest ago goes. Pure.
 */
import { BoundedMap } from '../base/bounded-map.ts'
import { randomFraction, type Random } from '../base/random.ts'
import type { Digest } from '../wire/core/digest.ts'

/** A partial provider is named for this long after it asked. */
export const PARTIAL_MS = 120_000
/** Partial providers that one asker hears of. */
export const SWARM_PEERS_MAX = 16
const SWARMS_MAX = 10_000
/** As many as a node takes part in: see store/swarm/swarms.ts. */
const SWARMS_PER_PEER_MAX = 256
const PARTIALS_PER_SWARM_MAX = 1_024

export class SwarmTracker {
  readonly #random: Random
  /** Each with its peers and when they are given up, both in the order of the last join. */
  readonly #swarms = new BoundedMap<Digest, Map<string, number>>(SWARMS_MAX, (digest, peers) => {
    for (const peer of peers.keys()) this.leave(digest, peer)
  })
  /** What each has joined, the one that it joined longest ago first. */
  readonly #joined = new Map<string, Set<Digest>>()

  constructor(deps: { readonly random: Random }) {
    this.#random = deps.random
  }

  /** Whether anybody is still at it. */
  isOn(digest: Digest, nowMs: number): boolean {
    return this.#pruned(digest, nowMs) !== undefined
  }

  join(digest: Digest, peerId: string, nowMs: number): void {
    const peers = this.#pruned(digest, nowMs) ?? new Map<string, number>()
    this.#swarms.setNewest(digest, peers)
    peers.delete(peerId)
    peers.set(peerId, nowMs + PARTIAL_MS)
    const joined = this.#joined.get(peerId) ?? new Set()
    this.#joined.set(peerId, joined)
    joined.delete(digest)
    joined.add(digest)
    const [ownOldest] = joined
    if (joined.size > SWARMS_PER_PEER_MAX && ownOldest !== undefined) this.leave(ownOldest, peerId)
    const [oldestPeer] = peers.keys()
    if (peers.size > PARTIALS_PER_SWARM_MAX && oldestPeer !== undefined)
      this.leave(digest, oldestPeer)
  }

  /** It has all of the blob, or nothing. */
  leave(digest: Digest, peerId: string): void {
    const peers = this.#swarms.get(digest)
    if (peers?.delete(peerId) === true && peers.size === 0) this.#swarms.delete(digest)
    const joined = this.#joined.get(peerId)
    if (joined?.delete(digest) === true && joined.size === 0) this.#joined.delete(peerId)
  }

  forgetPeer(peerId: string): void {
    for (const digest of this.#joined.get(peerId) ?? []) this.leave(digest, peerId)
  }

  /** Up to SWARM_PEERS_MAX at random, without the asker. */
  others(digest: Digest, asker: string, nowMs: number): string[] {
    const peers = [...(this.#pruned(digest, nowMs)?.keys() ?? [])].filter((peer) => peer !== asker)
    const chosen: string[] = []
    while (chosen.length < SWARM_PEERS_MAX && peers.length > 0) {
      const at = Math.floor(randomFraction(this.#random) * peers.length)
      const last = peers.pop()
      const one = at === peers.length ? last : peers[at]
      if (last === undefined || one === undefined) break
      if (at < peers.length) peers[at] = last
      chosen.push(one)
    }
    return chosen
  }

  /** Without those whose time is over. */
  #pruned(digest: Digest, nowMs: number): Map<string, number> | undefined {
    const peers = this.#swarms.get(digest)
    if (peers === undefined) return undefined
    for (const [peerId, untilMs] of peers) {
      if (untilMs > nowMs) return peers
      this.leave(digest, peerId)
    }
    return undefined
  }
}
