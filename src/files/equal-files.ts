/**
 * Detects identical files within a tree. As hard links to the store they would share an inode: after `cp -a` changing
 * one changes all, and `tar` writes links. So all but the first are copied, as long as that is cheap.
 */
import type { FileEntry } from './threads/lay-job.ts'

/** Larger files are programs and archives, which nobody edits, and which images have under a hundred names. */
const TWIN_BYTES_MAX = 1024 * 1024
/** The bytes of all copies in one tree are bounded: a small listing may name one blob very often. */
const TWINS_BYTES_MAX = 64 * 1024 * 1024
/** A copy takes at least one block of the disk. */
const BLOCK_BYTES = 4096

/** Whether each of some equal files in one tree gets an inode of its own. */
export const areAllCopied = (files: readonly Pick<FileEntry, 'size'>[]): boolean =>
  files.every(
    ({ size }) => size > 0 && size <= TWIN_BYTES_MAX && size * files.length < TWINS_BYTES_MAX,
  )

// The store has another file for a program.
const keyOf = ({ digest, executable }: FileEntry): string => (executable ? `x${digest}` : digest)

export class EqualFiles {
  readonly #seen = new Set<string>()
  #copiedBytes = 0

  /** To be asked for each file of the tree. */
  needsCopy(file: FileEntry): boolean {
    const { size } = file
    if (size === 0 || size > TWIN_BYTES_MAX || this.#copiedBytes >= TWINS_BYTES_MAX) return false
    const key = keyOf(file)
    const isTwin = this.#seen.has(key)
    if (isTwin) this.#copiedBytes += Math.max(size, BLOCK_BYTES)
    else this.#seen.add(key)
    return isTwin
  }

  /** Forgets files that were removed from the tree. */
  remove(files: readonly FileEntry[]): void {
    for (const file of files) this.#seen.delete(keyOf(file))
  }
}
