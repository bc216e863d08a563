/** The effective bucket quota. One node may be misconfigured, so its setting alone never justifies a deletion. */
import { formatSize } from '../../base/units.ts'
import { QUOTA_BYTES_DEFAULT, type BucketPollResponse } from '../../wire/blobs/bucket.ts'

/** Concurrent writers exceed a quota by less than this factor; a larger bucket was filled under another quota. */
const OVERSHOOT_MAX = 1.1

export class BucketQuota {
  /** The bucket quota configured on this node. */
  readonly ownBytes: number
  #bytes: number
  #comparison: 'pending' | 'done' = 'pending'

  constructor(ownBytes: number) {
    this.ownBytes = ownBytes
    this.#bytes = ownBytes
  }

  /** The largest quota of all store nodes, as far as it is known. */
  get bytes(): number {
    return this.#bytes
  }

  get isPending(): boolean {
    return this.#comparison === 'pending'
  }

  /** Applies the largest quota of all store nodes, and keeps it while the root is offline. */
  update(largest: BucketPollResponse['quota']): void {
    if (!largest.isComplete) this.#bytes = Math.max(this.#bytes, largest.bytes)
    else {
      this.#bytes = Math.max(this.ownBytes, largest.bytes)
      this.#comparison = 'done'
    }
  }

  /** Returns the reason why a bucket of this size must not be collected, if there is one. */
  findObjection(usedBytes: number): string | undefined {
    if (this.isPending)
      return 'nothing is deleted until the root has compared the quotas of all store nodes'
    if (usedBytes <= this.#bytes * OVERSHOOT_MAX) return undefined
    return this.#bytes === QUOTA_BYTES_DEFAULT
      ? `a bucket is never cut to the default of ${formatSize(this.#bytes)}; set --bucket-quota to another size`
      : undefined
  }
}
