/**
 * Decides whether a keeper has space for background copies. They stop short of the point where the store counts as full
 * and the node takes no jobs. An audit stops below the level that eviction leaves, so it never restores evicted blobs only
 * to have them evicted again.
 */
import type { Clock } from '../../base/clock.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'

/** Disk limits by purpose: the usable fraction of the quota, and the required multiple of the minimum free space. */
const LEVELS = {
  copy: { quota: 0.85, floor: 1.2 },
  evicted: { quota: 0.8, floor: 1.3 },
  audit: { quota: 0.7, floor: 1.5 },
} as const
/** Delay before retrying a garbage collection that freed too little, since each one reads the store's whole index. */
const COLLECT_AGAIN_MS = 60_000

type Store = Pick<FsBlobStore, 'space' | 'collect'>

export class CopySpaceBudget {
  readonly #clock: Clock
  readonly #store: Store
  #collectAtMs = 0
  #claimedBytes = 0

  constructor({ clock, store }: { readonly clock: Clock; readonly store: Store }) {
    this.#clock = clock
    this.#store = store
  }

  /** Returns the bytes available before usage reaches `level`; negative if usage exceeds it. */
  bytesBelow(level: keyof typeof LEVELS): number {
    const {
      usedBytes,
      reservedBytes,
      quotaBytes = Infinity,
      freeBytes,
      floorBytes,
    } = this.#store.space()
    const { quota, floor } = LEVELS[level]
    return (
      Math.min(quotaBytes * quota - usedBytes, freeBytes - floorBytes * floor) -
      Math.max(reservedBytes, this.#claimedBytes)
    )
  }

  /** Reserves disk space until disposed. `add` returns false if the bytes would push usage above `level`. */
  claim(): Disposable & { add(sizeBytes: number, level: keyof typeof LEVELS): boolean } {
    let bytes = 0
    return {
      add: (sizeBytes, level) => {
        if (sizeBytes > this.bytesBelow(level)) return false
        bytes += sizeBytes
        this.#claimedBytes += sizeBytes
        return true
      },
      [Symbol.dispose]: () => {
        this.#claimedBytes -= bytes
      },
    }
  }

  /** Evicts unused blobs to make room for `sizeBytes` of replicas, unless even an empty store would be too small. */
  async make(sizeBytes: number): Promise<void> {
    const shortBytes = sizeBytes - this.bytesBelow('copy')
    if (
      shortBytes <= 0 ||
      shortBytes > this.#store.space().usedBytes ||
      this.#clock.nowMs() < this.#collectAtMs
    )
      return
    await this.#store.collect({
      freeBytes: Math.ceil(sizeBytes - this.bytesBelow('evicted')),
      takesRecent: false,
    })
    if (sizeBytes > this.bytesBelow('copy'))
      this.#collectAtMs = this.#clock.nowMs() + COLLECT_AGAIN_MS
  }
}
