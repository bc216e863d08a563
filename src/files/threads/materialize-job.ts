/** The file job that creates the files of a tree: as hard links where nothing can write through them, otherwise as copies. */
import {
  chmodSync,
  closeSync,
  constants,
  copyFileSync,
  existsSync,
  fchmodSync,
  fchownSync,
  futimesSync,
  lchownSync,
  linkSync,
  lstatSync,
  lutimesSync,
  openSync,
  symlinkSync,
  unlinkSync,
  utimesSync,
  writeSync,
} from 'node:fs'
import { hasCode } from '../../base/errors.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { readPieces } from './read-jobs.ts'

/** Number of entries (about 1 ms) between yields to other jobs. */
const NAMES_PER_TURN = 64
/** A copy of up to this size does not yield to other jobs. */
const SMALL_BYTES = 64 * 1024

export type FileEntry = Extract<Entry, { kind: 'file' }>

/** The attributes of files that a listing does not specify. */
export interface TreeAttributes {
  /** The mtime of all entries. */
  readonly timeSeconds: number
  readonly directoryMode: number
  /** The mode of files that are not executable. */
  readonly fileMode: number
  /** Without an owner, files are hard links to the store's, so their mode and time must be the store's too. */
  readonly owner?: { readonly uid: number; readonly gid: number } | undefined
  /** Whether no two files of all trees with this attribute may share an inode. */
  readonly isSeparate?: boolean
}

interface FileToPlace {
  /** The file in the store. */
  readonly from: string
  readonly to: string
  readonly entry: FileEntry
  readonly isCopied: boolean
}

export interface MaterializeInput {
  readonly files: readonly FileToPlace[]
  readonly symlinks: readonly { readonly to: string; readonly target: string }[]
  /** Directories that get their attributes at the end, unless a file was missed. */
  readonly directories: readonly string[]
  readonly attributes: TreeAttributes
  /** For a tree with an owner: the directory of copies that it links to, which many trees share. */
  readonly pool: string | undefined
}

export interface MaterializeResult {
  /** Paths that were not created, because the store's file was missing. */
  readonly missed: readonly string[]
  /** Number and size of the files added to the pool. */
  readonly pooled: { readonly count: number; readonly bytes: number }
}

export function* materializeJob(input: MaterializeInput): Generator<undefined, MaterializeResult> {
  const { timeSeconds, directoryMode, owner } = input.attributes
  const linker = new Linker(input)
  const missed: string[] = []
  let count = 0
  for (const file of input.files) {
    if (++count % NAMES_PER_TURN === 0) yield undefined
    try {
      yield* linker.place(file)
    } catch (error) {
      if (!hasCode(error, 'ENOENT')) throw error
      missed.push(file.to)
    }
  }
  for (const { to, target } of input.symlinks) {
    if (++count % NAMES_PER_TURN === 0) yield undefined
    symlinkSync(target, to)
    lutimesSync(to, timeSeconds, timeSeconds)
    if (owner !== undefined) lchownSync(to, owner.uid, owner.gid)
  }
  for (const path of missed.length === 0 ? input.directories : []) {
    if (++count % NAMES_PER_TURN === 0) yield undefined
    chmodSync(path, directoryMode)
    utimesSync(path, timeSeconds, timeSeconds)
    if (owner !== undefined) lchownSync(path, owner.uid, owner.gid)
  }
  return { missed, pooled: linker.pooled }
}

class Linker {
  readonly pooled = { count: 0, bytes: 0 }
  readonly #attributes: TreeAttributes
  readonly #pool: string | undefined
  #canShare = true

  constructor({ attributes, pool }: MaterializeInput) {
    this.#attributes = attributes
    this.#pool = pool
  }

  /** Empty files are not linked: that saves nothing, and all would share one inode. */
  place(file: FileToPlace): Generator<undefined, void> {
    if (file.isCopied || file.entry.size === 0) return this.#copy(file)
    if (this.#attributes.isSeparate === true) return this.#linkIfFirst(file)
    return this.#pool === undefined ? this.#linkToStore(file) : this.#linkToPool(file, this.#pool)
  }

  /** Keeps a link only if it is the file's one name outside the store. Counting afterwards is safe among threads. */
  *#linkIfFirst(file: FileToPlace): Generator<undefined, void> {
    if (isLinked(file.from, file.to)) {
      // The store may have dropped its name meanwhile, so count at that name.
      const stored = lstatSync(file.from, { throwIfNoEntry: false })
      if (stored?.nlink === 2 && stored.ino === lstatSync(file.to).ino) return
      unlinkSync(file.to)
    }
    yield* this.#copy(file)
  }

  *#linkToStore(file: FileToPlace): Generator<undefined, void> {
    try {
      linkSync(file.from, file.to)
    } catch (error) {
      // The file has reached the hard link limit (65,000 on ext4).
      if (!hasCode(error, 'EMLINK')) throw error
      yield* this.#copy(file)
    }
  }

  *#linkToPool(file: FileToPlace, pool: string): Generator<undefined, void> {
    const { to, entry } = file
    const { timeSeconds, owner } = this.#attributes
    const shared = `${pool}/${entry.digest}.${this.#modeOf(entry)}.${timeSeconds}.${owner?.uid}`
    // Look first, since the error of a failed link costs as much as a small copy.
    if (existsSync(shared) && isLinked(shared, to)) return
    yield* this.#copy(file)
    if (!isLinked(to, shared)) return
    this.pooled.count += 1
    this.pooled.bytes += entry.size
  }

  *#copy({ from, to, entry }: FileToPlace): Generator<undefined, void> {
    const { timeSeconds, owner } = this.#attributes
    using files = new DisposableStack()
    const source = files.adopt(openSync(from, constants.O_RDONLY | constants.O_NOFOLLOW), closeSync)
    const isCloned = entry.size > 0 && this.#tryReflink(from, to)
    const target = files.adopt(openSync(to, isCloned ? 'r' : 'wx'), closeSync)
    for (const bytes of isCloned ? [] : readPieces(source, 0, entry.size)) {
      for (let at = 0; at < bytes.byteLength;) at += writeSync(target, bytes, at)
      if (entry.size > SMALL_BYTES) yield undefined
    }
    fchmodSync(target, this.#modeOf(entry))
    futimesSync(target, timeSeconds, timeSeconds)
    if (owner !== undefined) fchownSync(target, owner.uid, owner.gid)
  }

  #tryReflink(from: string, to: string): boolean {
    try {
      if (this.#canShare)
        copyFileSync(from, to, constants.COPYFILE_EXCL | constants.COPYFILE_FICLONE_FORCE)
    } catch {
      // No list of codes is complete: ZFS has EAGAIN, and containers EPERM. The plain copy reports a real fault.
      this.#canShare = false
    }
    return this.#canShare
  }

  #modeOf({ executable }: FileEntry): number {
    return this.#attributes.fileMode | (executable ? 0o111 : 0)
  }
}

/** Tries to create a hard link. Returns false if a path is missing, `to` exists, or the link limit is reached. */
function isLinked(from: string, to: string): boolean {
  try {
    linkSync(from, to)
    return true
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'EEXIST', 'EMLINK')) return false
    throw error
  }
}
