/** The number of misses in a row after which a lookup is no longer worth its round trip. */
const MISSES_MIN = 8

/** Counts the latest misses of one kind of lookup. Hits tend to come in a row, and so do misses. */
export class MissStreak {
  #count = 0

  get isLong(): boolean {
    return this.#count >= MISSES_MIN
  }

  hit(): void {
    this.#count = 0
  }

  missed(): void {
    this.#count += 1
  }

  /** A lookup that is slow to answer must not hold up later jobs too, so it counts as a long streak. */
  timedOut(): void {
    this.#count = MISSES_MIN
  }
}
