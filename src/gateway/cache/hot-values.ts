/**
 * A short-lived memory cache of small values. The jobs of a CI pipeline request the same ones at once, and reading and
 * verifying a blob is a third of the cost of a hit. The whole cache expires together, which frees its memory.
 */
import type { Clock } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'

const HOT_BYTES_MAX = 32 * 1024 ** 2
const HOT_MS = 30_000
/** Estimated memory overhead per entry. */
const OVERHEAD_BYTES = 512

export class SmallBlobMemoryCache {
  readonly #clock: Clock
  readonly #values = new Map<Digest, Uint8Array>()
  #sizeBytes = 0

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get(digest: Digest): Uint8Array | undefined {
    return this.#values.get(digest)
  }

  /** Caches verified bytes if there is capacity. */
  offer(digest: Digest, bytes: Uint8Array): void {
    const sizeBytes = this.#sizeBytes + bytes.byteLength + OVERHEAD_BYTES
    if (sizeBytes > HOT_BYTES_MAX || this.#values.has(digest)) return
    if (this.#values.size === 0) this.#clock.setTimer(HOT_MS, () => this.#clear())
    this.#values.set(digest, bytes)
    this.#sizeBytes = sizeBytes
  }

  #clear(): void {
    this.#values.clear()
    this.#sizeBytes = 0
  }
}
