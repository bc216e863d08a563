/**
 * What nobody had when it was last asked for, and until when it is not asked for again: longer each time.
 * Whoever is told that it came takes it out. Pure.
 */
import { BoundedMap } from '../base/bounded-map.ts'
import type { Digest } from '../wire/core/digest.ts'
import type { PeerRecord } from '../wire/trust/peer-record.ts'

const FIRST_MS = 5_000
const GROWTH = 4
const MAX_MS = 60_000
/** Where the index says when somebody has it. Not for ever: an announcement may have been dropped. */
const WATCHED_MAX_MS = 15 * 60_000
/** Beyond it those that were noted longest ago are asked for again. */
const NOBODY_MAX = 16_384

/** Who may have it all the same. */
export interface Doubts {
  /** Store nodes that could not be asked. */
  readonly perhaps: readonly PeerRecord[]
  /** Names of nodes that have it and are away. */
  readonly away: readonly string[]
}

interface Nobody {
  readonly untilMs: number
  readonly holdMs: number
  readonly doubts: Doubts
}

export class NobodyCache {
  readonly #nobody = new BoundedMap<Digest, Nobody>(NOBODY_MAX)

  /** Defined while it is not to be asked for. */
  find(digest: Digest, nowMs: number): Doubts | undefined {
    const nobody = this.#nobody.get(digest)
    return nobody !== undefined && nobody.untilMs > nowMs ? nobody.doubts : undefined
  }

  /** Whether it was asked for in vain lately. */
  has(digest: Digest): boolean {
    return this.#nobody.has(digest)
  }

  note(
    digest: Digest,
    { isWatched, ...doubts }: Doubts & { readonly isWatched: boolean },
    nowMs: number,
  ): void {
    const before = this.#nobody.get(digest)
    const holdMs = Math.min(
      before === undefined ? FIRST_MS : before.holdMs * GROWTH,
      isWatched ? WATCHED_MAX_MS : MAX_MS,
    )
    this.#nobody.setNewest(digest, { untilMs: nowMs + holdMs, holdMs, doubts })
  }

  delete(digest: Digest): void {
    this.#nobody.delete(digest)
  }

  clear(): void {
    this.#nobody.clear()
  }
}
