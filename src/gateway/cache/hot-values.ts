/**
 * Small values that were read a moment ago. The jobs of a CI pipeline ask for the same ones at the same time, and reading
 * and verifying a blob is a third of the cost of a hit. All are dropped together, which also gives the memory back.
 */
import type { Clock } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'

const HOT_BYTES_MAX = 32 * 1024 ** 2
const HOT_MS = 30_000
/** The memory that the map and a buffer take beside the bytes. */
const OVERHEAD_BYTES = 512

export class HotValues {
  readonly #clock: Clock
  readonly #values = new Map<Digest, Uint8Array>()
  #sizeBytes = 0

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get(digest: Digest): Uint8Array | undefined {
    return this.#values.get(digest)
  }

  /** The bytes have this digest. */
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
