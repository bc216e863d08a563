/** Tracks identical files in a tree across patches, so that no two of them share an inode. */
import { DuplicateFileDetector } from '../../files/equal-files.ts'
import type { FileEntry } from '../../files/threads/materialize-job.ts'
import type { Digest } from '../../wire/core/digest.ts'

/** Limits on the copies of identical files in a patched tree, well below the limits for a newly built tree. */
const TWIN_COPIES_MAX = { count: 4_096, bytes: 16 * 1024 * 1024 }

export class DuplicateFileTracker {
  readonly #equal = new DuplicateFileDetector()
  readonly #digests = new Set<Digest>()
  readonly #copies = { count: 0, bytes: 0 }

  /** Registers a file that is added to the tree. Returns true if it must be copied instead of linked. */
  needsCopy(file: FileEntry): boolean {
    if (!this.#equal.needsCopy(file)) return false
    this.#digests.add(file.digest)
    this.#copies.count += 1
    this.#copies.bytes += file.size
    return true
  }

  /** Unregisters files. A digest that had duplicates stays registered: a remaining file may be linked to the store's blob. */
  remove(files: readonly FileEntry[]): void {
    const single = files.filter(({ digest }) => !this.#digests.has(digest))
    this.#equal.remove(single)
  }

  /** Whether the patched tree is sure to give identical files separate inodes wherever a newly built tree would. */
  get isExact(): boolean {
    const { count, bytes } = this.#copies
    return count <= TWIN_COPIES_MAX.count && bytes <= TWIN_COPIES_MAX.bytes
  }
}
