/**
 * Tracks which peers are downloading each large blob and so have chunks of it. A lookup implicitly joins the blob's
 * swarm, and membership expires unless the lookup is repeated.
 *
 * Swarms, peers per swarm and swarms per peer are all bounded; the least recently joined is evicted.
 */
import { BoundedMap } from '../base/bounded-map.ts'
import { randomFraction, type Random } from '../base/random.ts'
import type { Digest } from '../wire/core/digest.ts'

/** How long a peer stays in a swarm after its last lookup. */
export const SWARM_MEMBERSHIP_MS = 120_000
export const SWARM_PEERS_MAX = 16
const SWARMS_MAX = 10_000
/** Maximum swarms per peer; matches the limit in store/swarm/swarms.ts. */
const SWARMS_PER_PEER_MAX = 256
const PARTIALS_PER_SWARM_MAX = 1_024

export class SwarmTracker {
  readonly #random: Random
  /** For each blob, its peers and their expiry times. Both maps are ordered by last join. */
  readonly #swarms = new BoundedMap<Digest, Map<string, number>>(SWARMS_MAX, (digest, peers) => {
    for (const peer of peers.keys()) this.leave(digest, peer)
  })
  /** The swarms of each peer, least recently joined first. */
  readonly #joined = new Map<string, Set<Digest>>()

  constructor(deps: { readonly random: Random }) {
    this.#random = deps.random
  }

  /** Whether any peer is still downloading the blob. */
  isOn(digest: Digest, nowMs: number): boolean {
    return this.#pruned(digest, nowMs) !== undefined
  }

  join(digest: Digest, peerId: string, nowMs: number): void {
    const peers = this.#pruned(digest, nowMs) ?? new Map<string, number>()
    this.#swarms.setNewest(digest, peers)
    peers.delete(peerId)
    peers.set(peerId, nowMs + SWARM_MEMBERSHIP_MS)
    const joined = this.#joined.getOrInsertComputed(peerId, () => new Set())
    joined.delete(digest)
    joined.add(digest)
    const [ownOldest] = joined
    if (joined.size > SWARMS_PER_PEER_MAX && ownOldest !== undefined) this.leave(ownOldest, peerId)
    const [oldestPeer] = peers.keys()
    if (peers.size > PARTIALS_PER_SWARM_MAX && oldestPeer !== undefined)
      this.leave(digest, oldestPeer)
  }

  /** Removes a peer that has finished or abandoned the download. */
  leave(digest: Digest, peerId: string): void {
    const peers = this.#swarms.get(digest)
    if (peers?.delete(peerId) === true && peers.size === 0) this.#swarms.delete(digest)
    const joined = this.#joined.get(peerId)
    if (joined?.delete(digest) === true && joined.size === 0) this.#joined.delete(peerId)
  }

  forgetPeer(peerId: string): void {
    for (const digest of this.#joined.get(peerId) ?? []) this.leave(digest, peerId)
  }

  /** Returns up to SWARM_PEERS_MAX random peers of the swarm, excluding `asker`. */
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

  /** Removes the swarm's expired peers and returns the rest; undefined if none remain. */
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
