/**
 * Detects identical files among the inputs of a job. As hard links to the store they would share an inode: after
 * `cp -a` changing one changes all, and `tar` writes links. So all but the first are copied.
 */
import { KeySet } from './key-set.ts'
import type { FileEntry } from './threads/materialize-job.ts'

/**
 * Identifies the file that a hard link leads to by 30 bits of its digest, since there are millions. Two files that agree
 * in those bits by chance cost one needless copy.
 */
export type FileMark = number
/** The mark of entries with an inode of their own: directories, symlinks and copies. */
export const NO_MARK: FileMark = 0

/** An executable has another mark, since the store keeps a separate file for it. */
export const markOf = ({ digest, executable }: FileEntry): FileMark =>
  ((Number.parseInt(digest.slice(0, 8), 16) >>> 2) ^ Number(executable)) + 1

/** The marks of several trees. The largest tree's are not copied, so a large input beside small ones costs nothing. */
export class LinkedFiles {
  #largest = new KeySet()
  readonly #others = new KeySet()

  has(mark: FileMark): boolean {
    return this.#largest.has(mark) || this.#others.has(mark)
  }

  /** Adds the marks of a tree, which must not change afterwards. Adds none, and returns false, if one is there already. */
  tryAdd(links: KeySet): boolean {
    if (links.intersects(this.#largest) || links.intersects(this.#others)) return false
    const isLargest = links.size > this.#largest.size
    this.#others.addAll(isLargest ? this.#largest : links)
    if (isLargest) this.#largest = links
    return true
  }
}

/** Every file of one tree must be registered once, by either method. */
export class DuplicateFileDetector {
  /** The marks of the tree's hard links. */
  readonly links = new KeySet()
  readonly #beside: LinkedFiles | undefined

  /** `beside` has the links of the job's other inputs. */
  constructor(beside?: LinkedFiles) {
    this.#beside = beside
  }

  /** Registers a new file. Returns its mark, which is `NO_MARK` if it must be copied. Empty files always are. */
  add(file: FileEntry): FileMark {
    const mark = markOf(file)
    return file.size > 0 && this.#claim(mark) ? mark : NO_MARK
  }

  /** Registers the files of existing directories. Returns the indexes of those that must be replaced by copies. */
  addPlaced<D extends { readonly marks: readonly FileMark[] }>(
    directories: readonly D[],
  ): [D, number[]][] {
    const found: [D, number[]][] = []
    this.links.reserve(directories.reduce((sum, { marks }) => sum + marks.length, 0))
    for (const directory of directories) {
      const indexes: number[] = []
      const { marks } = directory
      for (let at = 0; at < marks.length; at++) {
        const mark = marks[at] ?? NO_MARK
        if (mark !== NO_MARK && !this.#claim(mark)) indexes.push(at)
      }
      if (indexes.length > 0) found.push([directory, indexes])
    }
    return found
  }

  /** Returns whether this is the job's first link to the file. */
  #claim(mark: FileMark): boolean {
    return this.#beside?.has(mark) !== true && this.links.add(mark)
  }
}
