/** A negative cache, with exponential backoff, of blobs that no source had. Pure. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'

/** Initial lifetime of an entry; doubles with each miss. */
const ABSENT_MS = 5_000
const ABSENT_MS_MAX = 60_000
const ABSENCES_MAX = 100_000

export class NegativeCache {
  readonly #absent = new BoundedMap<Digest, { readonly untilMs: number; readonly forMs: number }>(
    ABSENCES_MAX,
  )

  has(digest: Digest, nowMs: number): boolean {
    return (this.#absent.get(digest)?.untilMs ?? 0) > nowMs
  }

  add(digest: Digest, nowMs: number): void {
    const before = this.#absent.get(digest)
    const forMs = before === undefined ? ABSENT_MS : Math.min(2 * before.forMs, ABSENT_MS_MAX)
    this.#absent.setNewest(digest, { untilMs: nowMs + forMs, forMs })
  }

  delete(digest: Digest): void {
    this.#absent.delete(digest)
  }

  get count(): number {
    return this.#absent.size
  }
}
