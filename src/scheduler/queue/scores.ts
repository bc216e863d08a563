/** Caches users' fair-share scores, so that all comparisons between two grants are consistent. */
import type { UserScoreFn } from './classes.ts'
import type { FairShares } from './shares.ts'

export class FairShareScoreCache {
  readonly #shares: FairShares
  readonly #scores = new Map<string, number>()
  /** Incremented each time the cache is cleared. */
  stamp = 0

  constructor(shares: FairShares) {
    this.#shares = shares
  }

  /** Returns the user's fair-share score; lower goes first. */
  readonly score: UserScoreFn = (user) => {
    const known = this.#scores.get(user)
    if (known !== undefined) return known
    const score = this.#shares.score(user)
    this.#scores.set(user, score)
    return score
  }

  /** Clears the cache. Call after each grant and when time has passed. */
  forget(): void {
    // Clearing a map allocates a new table, also for an empty one.
    if (this.#scores.size > 0) this.#scores.clear()
    this.stamp += 1
  }
}
