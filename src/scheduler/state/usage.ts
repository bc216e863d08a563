/**
 * Each user's recent CPU time, with exponential decay.
 *
 * This is durable state, updated from the journal record of each ended attempt. All users decay by the same wall clock,
 * so a clock jump does not change their order. Backward jumps are ignored.
 */

/** Maximum number of tracked users; those with the least usage are evicted. */
export const USERS_MAX = 10_000
/** Number of users evicted at once, to amortize the cost of sorting. */
const FORGET_COUNT = 1_000
/** Usage below this is omitted from snapshots. */
const USAGE_MS_MIN = 1
/** Maximum charge for one attempt: 4096 CPUs for the longest timeout. */
const CHARGE_MS_MAX = 4096 * 30 * 24 * 3600 * 1000

export const HALF_LIFE_MS_DEFAULT = 4 * 3600 * 1000

interface Entry {
  /** CPU ms used, with exponential decay applied up to `atMs`. */
  usedMs: number
  atMs: number
}

export class UsageTable {
  readonly halfLifeMs: number
  readonly #users = new Map<string, Entry>()
  /** The decay clock: elapsed wall time, ignoring backward jumps. */
  #clockMs = 0
  #lastWall: number | undefined

  constructor(halfLifeMs: number = HALF_LIFE_MS_DEFAULT) {
    this.halfLifeMs = halfLifeMs
  }

  get users(): IterableIterator<string> {
    return this.#users.keys()
  }

  /** Returns the user's decayed CPU ms at `wallMs`. */
  of(user: string, wallMs: number): number {
    const entry = this.#users.get(user)
    if (entry === undefined) return 0
    const aheadMs = Math.max(0, wallMs - (this.#lastWall ?? wallMs))
    return this.#decayed(entry, this.#clockMs + aheadMs)
  }

  /** Splits `cpuMs` equally among the users. */
  charge(users: readonly string[], cpuMs: number, wallMs: number): void {
    this.#advance(wallMs)
    if (users.length === 0 || !(cpuMs > 0)) return
    const portionMs = Math.min(cpuMs, CHARGE_MS_MAX) / users.length
    for (const user of users) {
      const entry = this.#users.get(user)
      if (entry === undefined) this.#users.set(user, { usedMs: portionMs, atMs: this.#clockMs })
      else {
        entry.usedMs = this.#decayed(entry, this.#clockMs) + portionMs
        entry.atMs = this.#clockMs
      }
    }
    if (this.#users.size > USERS_MAX) this.#forget()
  }

  /** Yields each user's usage at `wallMs`, omitting negligible amounts. */
  *snapshot(wallMs: number): Generator<readonly [user: string, usedMs: number]> {
    for (const user of this.#users.keys()) {
      const usedMs = this.of(user, wallMs)
      if (usedMs >= USAGE_MS_MIN) yield [user, usedMs]
    }
  }

  clear(): void {
    this.#users.clear()
    this.#clockMs = 0
    this.#lastWall = undefined
  }

  restore(user: string, usedMs: number, wallMs: number): void {
    this.#advance(wallMs)
    this.#users.set(user, { usedMs: Math.min(usedMs, CHARGE_MS_MAX), atMs: this.#clockMs })
    if (this.#users.size > USERS_MAX) this.#forget()
  }

  #advance(wallMs: number): void {
    this.#clockMs += Math.max(0, wallMs - (this.#lastWall ?? wallMs))
    this.#lastWall = wallMs
  }

  #decayed({ usedMs, atMs }: Entry, clockMs: number): number {
    return usedMs * 2 ** (-Math.max(0, clockMs - atMs) / this.halfLifeMs)
  }

  #forget(): void {
    const byUsage = [...this.#users]
      .map(([user, entry]) => ({ user, usedMs: this.#decayed(entry, this.#clockMs) }))
      .toSorted((a, b) => a.usedMs - b.usedMs)
    for (const { user } of byUsage.slice(0, FORGET_COUNT)) this.#users.delete(user)
  }
}
