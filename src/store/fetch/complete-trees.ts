/**
 * Caches which directories were recently complete in the store, and which files they had. Most jobs of a build share a
 * toolchain and headers, and looking up each of these blobs takes longer than a small job.
 */
import type { Clock } from '../../base/clock.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'

/** Minimum size of a cached tree. Smaller trees are checked in 0.1 ms. */
const BLOBS_MIN = 32
export const LARGE_TREE_BLOBS_MIN = 1_000
const DIRECTORIES_MAX = 50_000
/** A huge tree must leave room for others. Its outer directories cover the inner ones. */
const DIRECTORIES_PER_TREE_MAX = DIRECTORIES_MAX / 5
const FILES_MAX = 20_000
/** Lifetime of the cache. Real lookups must recur, since they update the last-use times for garbage collection. */
const KNOWN_COMPLETE_MS = 5 * 60_000

export interface WalkedDirectory {
  readonly digest: Digest
  readonly parent: WalkedDirectory | undefined
  /** Size of the directory's listing plus its blobs, excluding blobs already counted in another directory. */
  bytes: number
}

export class CompleteTreeCache {
  readonly #clock: Clock
  readonly #bytes = new Map<Digest, number>()
  readonly #ofLargeTrees = new Set<Digest>()
  readonly #files = new Set<Digest>()
  #sinceMs = 0
  /** Incremented when blobs are removed from the store. */
  version = 0

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Returns a directory's recursive size; undefined unless it is known to be complete. */
  bytesOf(digest: Digest): number | undefined {
    if (this.#bytes.size > 0 && this.#clock.nowMs() - this.#sinceMs >= KNOWN_COMPLETE_MS)
      this.#clear()
    return this.#bytes.get(digest)
  }

  /** Whether a complete directory has the file. Call `bytesOf` first, which expires the cache. */
  hasFile(digest: Digest): boolean {
    return this.#files.has(digest)
  }

  isOfLargeTree(digest: Digest): boolean {
    return this.#ofLargeTrees.has(digest)
  }

  /** Marks directories, listed parents first, as complete. `version` must have been read before the walk. */
  add(
    directories: readonly WalkedDirectory[],
    {
      files,
      blobCount,
      version,
    }: { readonly files: readonly BlobRef[]; readonly blobCount: number; readonly version: number },
  ): void {
    if (directories.length === 0 || blobCount < BLOBS_MIN || version !== this.version) return
    const outermost = directories.slice(0, DIRECTORIES_PER_TREE_MAX)
    if (this.#bytes.size + outermost.length > DIRECTORIES_MAX) this.#clear()
    if (this.#bytes.size === 0) this.#sinceMs = this.#clock.nowMs()
    if (this.#files.size + files.length > FILES_MAX) this.#files.clear()
    for (const { digest } of files.slice(0, FILES_MAX)) this.#files.add(digest)
    for (const { parent, bytes } of directories.toReversed())
      if (parent !== undefined) parent.bytes += bytes
    for (const { digest, bytes } of outermost) {
      this.#bytes.set(digest, bytes)
      if (blobCount >= LARGE_TREE_BLOBS_MIN) this.#ofLargeTrees.add(digest)
    }
  }

  forget(): void {
    this.version += 1
    this.#clear()
  }

  #clear(): void {
    this.#bytes.clear()
    this.#files.clear()
    this.#ofLargeTrees.clear()
  }
}
