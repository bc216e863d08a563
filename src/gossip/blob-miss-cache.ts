/** A negative cache for blob lookups, with exponentially growing expiry. The caller deletes an entry when the blob appears. */
import { BoundedMap } from '../base/bounded-map.ts'
import type { Digest } from '../wire/core/digest.ts'
import type { PeerRecord } from '../wire/trust/peer-record.ts'

const FIRST_MS = 5_000
const GROWTH = 4
const MAX_MS = 60_000
/** Maximum TTL of a miss if the index will report the blob's arrival. Finite, since that report may be lost. */
const WATCHED_MAX_MS = 15 * 60_000
/** Maximum number of entries; the oldest is evicted. */
const NOBODY_MAX = 16_384

/** Nodes that may have a blob even though the lookup missed. */
export interface PossibleHolders {
  /** Store nodes that could not be queried. */
  readonly perhaps: readonly PeerRecord[]
  /** Names of offline nodes that have the blob. */
  readonly away: readonly string[]
}

interface Nobody {
  readonly untilMs: number
  readonly holdMs: number
  readonly possibleHolders: PossibleHolders
}

export class BlobMissCache {
  readonly #nobody = new BoundedMap<Digest, Nobody>(NOBODY_MAX)

  /** Returns the cached miss, unless it has expired. */
  find(digest: Digest, nowMs: number): PossibleHolders | undefined {
    const nobody = this.#nobody.get(digest)
    return nobody !== undefined && nobody.untilMs > nowMs ? nobody.possibleHolders : undefined
  }

  /** Whether a recent lookup missed, even if its entry has expired. */
  has(digest: Digest): boolean {
    return this.#nobody.has(digest)
  }

  note(
    digest: Digest,
    { isWatched, ...doubts }: PossibleHolders & { readonly isWatched: boolean },
    nowMs: number,
  ): void {
    const before = this.#nobody.get(digest)
    const holdMs = Math.min(
      before === undefined ? FIRST_MS : before.holdMs * GROWTH,
      isWatched ? WATCHED_MAX_MS : MAX_MS,
    )
    this.#nobody.setNewest(digest, { untilMs: nowMs + holdMs, holdMs, possibleHolders: doubts })
  }

  delete(digest: Digest): void {
    this.#nobody.delete(digest)
  }

  clear(): void {
    this.#nobody.clear()
  }
}
