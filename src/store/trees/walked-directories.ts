/** The directories that one walk has read, from which `CompleteTrees` learns. */
import type { Digest } from '../../wire/core/digest.ts'
import type { Tree } from '../../wire/core/tree.ts'

/** A walk of fewer blobs takes 0.1 ms, and is not worth remembering. */
const BLOBS_MIN = 32
const BLOBS_MAX = 1_000_000
export const LARGE_TREE_BLOBS_MIN = 1_000

/** Where a walk has first met a directory. */
export interface DirectoryPlace {
  readonly digest: Digest
  readonly parent: DirectoryPlace | undefined
  /** The size of its listing and of its entries, without the directories that the walk enters. */
  bytes: number
}

export interface WalkedDirectory {
  readonly digest: Digest
  readonly files: readonly Digest[]
  readonly subdirectories: readonly Digest[]
  readonly bytes: number
}

export class WalkedDirectories {
  /** Whether the walk has relied on what is known. */
  hasSkipped = false
  readonly #entered: (Omit<WalkedDirectory, 'bytes'> & { readonly place: DirectoryPlace })[] = []
  #blobCount = 0

  get isLarge(): boolean {
    return this.#blobCount >= LARGE_TREE_BLOBS_MIN
  }

  /** A directory must come after its parent. */
  add(place: DirectoryPlace, listing: Tree): void {
    this.#blobCount += listing.length
    if (this.#blobCount > BLOBS_MAX) return
    const files: Digest[] = []
    const subdirectories: Digest[] = []
    for (const { entry } of listing)
      if (entry.kind === 'dir') subdirectories.push(entry.digest)
      else if (entry.kind === 'file') files.push(entry.digest)
    this.#entered.push({ digest: place.digest, files, subdirectories, place })
  }

  /** Ends the walk, and returns the directories that are worth remembering. */
  take(): Map<Digest, WalkedDirectory> {
    const entered = this.#entered.splice(0)
    if (this.#blobCount < BLOBS_MIN && !this.hasSkipped) return new Map()
    for (const { place } of entered.toReversed())
      if (place.parent !== undefined) place.parent.bytes += place.bytes
    return new Map(entered.map(({ place, ...one }) => [one.digest, { ...one, bytes: place.bytes }]))
  }
}
