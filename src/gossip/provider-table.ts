/**
 * An index node's table of which peers have which blobs, with up to 8 peers per digest.
 *
 * Records expire. One renewal extends all records that a peer announced; records that this node inferred (build
 * results, completed copies) expire individually. Expired records are removed lazily. When the table is full, the peer
 * with the most records loses its oldest, so one peer cannot evict the others. The caller supplies the time.
 */
import {
  ANNOUNCED_BLOBS_MAX,
  ANNOUNCEMENT_TTL_MS,
  type BlobAnnouncement,
  type BlobSetFingerprint,
} from '../wire/core/announcement.ts'
import { BoundedMap } from '../base/bounded-map.ts'
import type { Digest } from '../wire/core/digest.ts'
import { isSameSet } from '../wire/core/set-digest.ts'

export const PROVIDERS_PER_DIGEST_MAX = 8
const PROVIDED_DIGESTS_MAX = 200_000
/** Fraction of a full table that is evicted at once, to amortize the scan. */
const GIVEN_UP_SHARE = 1 / 32
const PEERS_MAX = 10_000

/** The state of one peer's announcements. */
interface Announcer {
  readonly peerId: string
  /** Incremented to invalidate all records that the peer has announced. */
  generation: number
  held: BlobSetFingerprint | null
  untilMs: number
  /** Number of blobs that the peer has announced since `generation` was last incremented. */
  count: number
  /** Number of blobs listed for the peer, whether announced or inferred, including expired entries. */
  total: number
}

interface Record {
  readonly peer: Announcer
  /** Expiry time if this node inferred that the peer has the blob; 0 if the peer only announced it. */
  untilMs: number
  /** The peer's generation when it announced the blob; -1 if it did not. */
  generation: number
}

export class ProviderTable {
  /** Least recently added digest first, and in each the least recently added peer first. */
  readonly #records = new Map<Digest, Record[]>()
  /** Peers by id, least recently active first. */
  readonly #peers = new BoundedMap<string, Announcer>(PEERS_MAX, (_, peer) => startOver(peer))
  readonly #digestsMax: number

  constructor(options: { readonly digestsMax?: number } = {}) {
    this.#digestsMax = options.digestsMax ?? PROVIDED_DIGESTS_MAX
  }

  /** Number of digests, including those whose records have expired but are not yet removed. */
  get size(): number {
    return this.#records.size
  }

  /** Records that the peer has the blob, as inferred by this node. */
  add(digest: Digest, peerId: string, nowMs: number): void {
    this.#put(digest, this.#peer(peerId), nowMs).untilMs = nowMs + ANNOUNCEMENT_TTL_MS
  }

  /**
   * Applies a peer's delta if it starts from the stored fingerprint, and returns the resulting fingerprint. A repeated
   * announcement only extends the expiry.
   */
  announce(
    peerId: string,
    { from, added, gone, to }: BlobAnnouncement,
    nowMs: number,
  ): BlobSetFingerprint | null {
    const peer = this.#peer(peerId)
    if (peer.untilMs <= nowMs) startOver(peer)
    const isRepeated = isSameSet(peer.held, to)
    if (!isRepeated) {
      if (from === null) startOver(peer)
      else if (!isSameSet(peer.held, from)) return peer.held
    }
    peer.held = to
    peer.untilMs = nowMs + ANNOUNCEMENT_TTL_MS
    if (isRepeated) return to
    for (const digest of gone) this.forget(peerId, digest)
    for (const digest of added) {
      if (peer.count >= ANNOUNCED_BLOBS_MAX) break
      const record = this.#put(digest, peer, nowMs)
      if (record.generation === peer.generation) continue
      record.generation = peer.generation
      peer.count += 1
    }
    return to
  }

  forget(peerId: string, digest: Digest): void {
    const records = this.#records.get(digest)
    const at = records?.findIndex(({ peer }) => peer.peerId === peerId) ?? -1
    if (records === undefined || at === -1) return
    this.#removed(records.splice(at, 1))
    if (records.length === 0) this.#records.delete(digest)
  }

  /** Invalidates all of the peer's announcements in O(1). */
  forgetPeer(peerId: string): void {
    const peer = this.#peers.get(peerId)
    if (peer === undefined) return
    startOver(peer)
    this.#peers.delete(peerId)
  }

  announcedBy(peerId: string): number {
    return this.#peers.get(peerId)?.count ?? 0
  }

  /** Returns the blob's providers, newest first. */
  of(digest: Digest, nowMs: number): string[] {
    const records = this.#records.get(digest)
    if (records === undefined) return []
    const live = this.#live(digest, records, nowMs)
    return live.map(({ peer }) => peer.peerId).toReversed()
  }

  /** Removes the digest's expired records and returns the rest. */
  #live(digest: Digest, records: Record[], nowMs: number): Record[] {
    const live = records.filter((record) => isLive(record, nowMs))
    if (live.length === records.length) return records
    this.#removed(records.filter((record) => !isLive(record, nowMs)))
    if (live.length === 0) this.#records.delete(digest)
    else this.#records.set(digest, live)
    return live
  }

  /** Gets or creates the peer's record, and makes it the digest's newest. */
  #put(digest: Digest, peer: Announcer, nowMs: number): Record {
    const records = this.#live(digest, this.#records.get(digest) ?? [], nowMs)
    this.#records.delete(digest)
    if (this.#records.size >= this.#digestsMax) this.#makeRoom(nowMs)
    const at = records.findIndex((record) => record.peer.peerId === peer.peerId)
    const [old] = at === -1 ? [] : records.splice(at, 1)
    // If the peer was evicted and re-added, the old record points to a stale entry.
    const record = old?.peer === peer ? old : { peer, untilMs: old?.untilMs ?? 0, generation: -1 }
    if (record !== old) {
      peer.total += 1
      if (old !== undefined) this.#removed([old])
    }
    if (records.length >= PROVIDERS_PER_DIGEST_MAX) this.#removed(records.splice(0, 1))
    // Use `concat`, because `push` would over-allocate by 16 elements.
    this.#records.set(digest, records.concat(record))
    return record
  }

  /** Evicts the oldest digests that have expired or are provided only by the peer with the most records. O(digests). */
  #makeRoom(nowMs: number): void {
    let fullest: Announcer | undefined
    for (const peer of this.#peers.values())
      if (fullest === undefined || peer.total > fullest.total) fullest = peer
    const sizeWanted = Math.floor(this.#digestsMax * (1 - GIVEN_UP_SHARE))
    for (const [digest, records] of this.#records) {
      if (this.#records.size <= sizeWanted) return
      if (records.every((record) => record.peer === fullest || !isLive(record, nowMs)))
        this.#drop(digest)
    }
    if (this.#records.size < this.#digestsMax) return
    // Dropping many at once keeps this scan rare.
    for (const oldest of this.#records.keys().take(Math.ceil(this.#digestsMax / 64)))
      this.#drop(oldest)
  }

  #drop(digest: Digest): void {
    this.#removed(this.#records.get(digest) ?? [])
    this.#records.delete(digest)
  }

  #removed(records: readonly Record[]): void {
    for (const { peer, generation } of records) {
      peer.total -= 1
      if (generation === peer.generation) peer.count -= 1
    }
  }

  #peer(peerId: string): Announcer {
    const peer = this.#peers.get(peerId) ?? {
      peerId,
      generation: 0,
      held: null,
      untilMs: 0,
      count: 0,
      total: 0,
    }
    this.#peers.setNewest(peerId, peer)
    return peer
  }
}

function startOver(peer: Announcer): void {
  peer.generation += 1
  peer.held = null
  peer.count = 0
}

function isLive({ peer, untilMs, generation }: Record, nowMs: number): boolean {
  return untilMs > nowMs || (generation === peer.generation && peer.untilMs > nowMs)
}
