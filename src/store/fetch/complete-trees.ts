/**
 * Directories of trees that were in the store lately, with all that is below them. Most jobs of a build have the same
 * toolchain among their inputs, and looking up each of its blobs takes longer than a small job.
 */
import type { Clock } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'

/** Smaller trees are looked up in a tenth of a millisecond. */
const BLOBS_MIN = 32
export const LARGE_BLOBS_MIN = 1_000
const DIRECTORIES_MAX = 50_000
/** A lookup also counts as a use of each blob, which the collector must hear of now and then. */
const KNOWN_COMPLETE_MS = 5 * 60_000

export interface WalkedDirectory {
  readonly digest: Digest
  readonly parent: WalkedDirectory | undefined
  /** The size of its listing and of the blobs that it was the first to name. */
  bytes: number
}

export class CompleteTrees {
  readonly #clock: Clock
  readonly #bytes = new Map<Digest, number>()
  readonly #ofLargeTrees = new Set<Digest>()
  #sinceMs = 0
  /** Changes when blobs have left the store. */
  version = 0

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** The size of the directory with all that is below it; undefined if it is not known to be complete. */
  bytesOf(digest: Digest): number | undefined {
    if (this.#bytes.size > 0 && this.#clock.nowMs() - this.#sinceMs >= KNOWN_COMPLETE_MS)
      this.#clear()
    return this.#bytes.get(digest)
  }

  isOfLargeTree(digest: Digest): boolean {
    return this.#ofLargeTrees.has(digest)
  }

  /** `directories` has parents before their children. `version` is that from before the walk. */
  add(
    directories: readonly WalkedDirectory[],
    { blobCount, version }: { readonly blobCount: number; readonly version: number },
  ): void {
    if (blobCount < BLOBS_MIN || version !== this.version) return
    if (this.#bytes.size + directories.length > DIRECTORIES_MAX) this.#clear()
    if (this.#bytes.size === 0) this.#sinceMs = this.#clock.nowMs()
    for (const { parent, bytes } of directories.toReversed())
      if (parent !== undefined) parent.bytes += bytes
    for (const { digest, bytes } of directories.slice(0, DIRECTORIES_MAX)) {
      this.#bytes.set(digest, bytes)
      if (blobCount >= LARGE_BLOBS_MIN) this.#ofLargeTrees.add(digest)
    }
  }

  forget(): void {
    this.version += 1
    this.#clear()
  }

  #clear(): void {
    this.#bytes.clear()
    this.#ofLargeTrees.clear()
  }
}
