/**
 * Chooses which parent to dial next and when. A pure state machine shared by the link supervisor and the simulator.
 * Parents are tried in order of preference, with a backoff after each round.
 */
import { backoffMs } from '../../base/backoff.ts'
import type { Random } from '../../base/random.ts'

/** Backoff between rounds over all parents. */
const BACKOFF = { firstMs: 250, maxMs: 15_000 } as const
/** Minimum lifetime of a link for an immediate reconnect. A shorter-lived link counts as a failed attempt. */
const STABLE_MS = 10_000

export class ParentDialSchedule {
  readonly #count: number
  #at = 0
  #rounds = 0

  /** `count` is the number of configured parents. */
  constructor(count: number) {
    this.#count = count
  }

  /** Returns the index of the next parent to try, and the delay before dialling it. */
  next(random: Random): { readonly at: number; readonly delayMs: number } {
    const isNewRound = this.#at === 0 && this.#rounds > 0
    return { at: this.#at, delayMs: isNewRound ? backoffMs(random, this.#rounds, BACKOFF) : 0 }
  }

  failed(): void {
    this.#at += 1
    if (this.#at < this.#count) return
    this.#at = 0
    this.#rounds += 1
  }

  /** Records the end of a link. A short-lived link, e.g. due to a cycle of parents, advances to the next parent. */
  ended(livedMs: number): void {
    if (livedMs < STABLE_MS) {
      this.failed()
      return
    }
    this.#at = 0
    this.#rounds = 0
  }
}
