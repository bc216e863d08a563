/**
 * Detects identical files within a tree. As hard links to the store they would share an inode: after `cp -a` changing
 * one changes all, and `tar` writes links. So all but the first are copied, as long as that is cheap.
 */
import { FlagTable } from './flag-table.ts'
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

/**
 * The state of a file on disk, packed into one number since there are millions: 30 bits of its digest, its
 * size, and whether it is a copy. Two files that agree in those bits by chance cost one needless copy.
 */
export type FileMark = number
/** The mark of entries that are never copied. */
export const NO_MARK: FileMark = 0
const KEY_UNIT = 4 * TWIN_BYTES_MAX

export function markOf(
  { digest, size, executable }: FileEntry,
  { isCopied }: { readonly isCopied: boolean },
): FileMark {
  if (size === 0 || size > TWIN_BYTES_MAX) return NO_MARK
  // Executables get their own key, since the store keeps a separate file for them.
  const key = (Number.parseInt(digest.slice(0, 8), 16) >>> 2) ^ Number(executable)
  return key * KEY_UNIT + size * 2 + Number(isCopied)
}

/** Every file of the tree must be registered once, by either method. */
export class DuplicateFileDetector {
  /** Whether one of the files with each key is a hard link. */
  readonly #hasLink = new FlagTable()
  #duplicateBytes = 0

  /** Registers a new file. Returns whether it should be copied. */
  needsCopy(file: FileEntry): boolean {
    return this.#duplicateBytes < TWINS_BYTES_MAX && this.#add(markOf(file, { isCopied: false }))
  }

  /** Registers the files of existing directories. Returns the indexes of those that should be replaced by copies. */
  addPlaced<D extends { readonly marks: readonly FileMark[] }>(
    directories: readonly D[],
  ): [D, number[]][] {
    const found: [D, number[]][] = []
    this.#hasLink.reserve(directories.reduce((sum, { marks }) => sum + marks.length, 0))
    for (const directory of directories) {
      const indexes: number[] = []
      const { marks } = directory
      for (let at = 0; at < marks.length; at++)
        if (this.#add(marks[at] ?? NO_MARK)) indexes.push(at)
      if (this.#duplicateBytes > TWINS_BYTES_MAX) return []
      if (indexes.length > 0) found.push([directory, indexes])
    }
    return found
  }

  /** Returns whether the file is a second link to one inode. */
  #add(mark: FileMark): boolean {
    if (mark === NO_MARK) return false
    const key = Math.floor(mark / KEY_UNIT)
    const rest = mark - key * KEY_UNIT
    const isLink = (rest & 1) === 0
    const hasLink = this.#hasLink.get(key)
    if (hasLink !== undefined) this.#duplicateBytes += Math.max(rest >> 1, BLOCK_BYTES)
    if (hasLink === true) return isLink
    this.#hasLink.set(key, isLink)
    return false
  }
}
