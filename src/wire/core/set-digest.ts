/**
 * An order-independent fingerprint of a set of digests: their XOR and count. Accidental collisions are negligible, and
 * a node that crafts one can misreport only its own blobs.
 */
import { digestBytes, digestFromBytes, type Digest } from './digest.ts'
import type { BlobSetFingerprint } from './announcement.ts'

export class SetDigest {
  readonly #bytes = new Uint8Array(32)
  #count = 0

  /** Adds a digest, which must not be in the set. */
  include(digest: Digest): void {
    this.#mix(digest)
    this.#count += 1
  }

  /** Removes a digest, which must be in the set. */
  exclude(digest: Digest): void {
    this.#mix(digest)
    this.#count -= 1
  }

  get value(): BlobSetFingerprint {
    return { digest: digestFromBytes(this.#bytes), count: this.#count }
  }

  #mix(digest: Digest): void {
    const other = digestBytes(digest)
    for (let at = 0; at < other.length; at++)
      this.#bytes[at] = (this.#bytes[at] ?? 0) ^ (other[at] ?? 0)
  }
}

export function isSameSet(a: BlobSetFingerprint | null, b: BlobSetFingerprint | null): boolean {
  return a === null || b === null ? a === b : a.digest === b.digest && a.count === b.count
}
