/**
 * Detects identical files within a tree. As hard links to the store they would share an inode: after `cp -a` changing
 * one changes all, and `tar` writes links. So all but the first are copied, as long as that is cheap.
 */
import type { FileEntry } from './threads/materialize-job.ts'

/** Maximum size of a copied duplicate. Larger files are programs and archives: never edited, and often linked many times. */
const TWIN_BYTES_MAX = 1024 * 1024
/** Maximum total size of the copies in one tree, since a small listing can reference one blob many times. */
const TWINS_BYTES_MAX = 64 * 1024 * 1024
/** A copy takes at least one block of the disk. */
const BLOCK_BYTES = 4096

/** Returns whether each of these identical files would get its own inode. */
export const allGetSeparateInodes = (files: readonly Pick<FileEntry, 'size'>[]): boolean =>
  files.every(
    ({ size }) => size > 0 && size <= TWIN_BYTES_MAX && size * files.length < TWINS_BYTES_MAX,
  )

// Executables get their own key, since the store keeps a separate file for them.
const keyOf = ({ digest, executable }: FileEntry): string => (executable ? `x${digest}` : digest)

export class DuplicateFileDetector {
  readonly #seen = new Set<string>()
  #copiedBytes = 0

  /** Returns whether a file is a duplicate that should be copied. Call it once for every file of the tree. */
  needsCopy(file: FileEntry): boolean {
    const { size } = file
    if (size === 0 || size > TWIN_BYTES_MAX || this.#copiedBytes >= TWINS_BYTES_MAX) return false
    const key = keyOf(file)
    const isTwin = this.#seen.has(key)
    if (isTwin) this.#copiedBytes += Math.max(size, BLOCK_BYTES)
    else this.#seen.add(key)
    return isTwin
  }

  remove(files: readonly FileEntry[]): void {
    for (const file of files) this.#seen.delete(keyOf(file))
  }
}
