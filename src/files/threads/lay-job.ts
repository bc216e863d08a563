/**
 * The file job that materializes directories from the store: with hard links where nothing can write through them,
 * otherwise with copies. It works level by level: each job fills some directories and reports their subdirectories. It
 * asks its caller for the paths of the store's files.
 */
import {
  chmodSync,
  closeSync,
  constants,
  copyFileSync,
  lchownSync,
  linkSync,
  lutimesSync,
  mkdirSync,
  openSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { join } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { decodeTree, type Entry } from '../../wire/core/tree.ts'
import { readPieces } from './read-jobs.ts'

/** Files whose paths are asked for in one message. */
const FILES_PER_PART = 1024
/** Other jobs get their turn after this many names: less than a millisecond. */
const NAMES_PER_TURN = 64

/** What file systems answer that cannot share bytes between files. */
const CANNOT_SHARE = ['ENOTSUP', 'EOPNOTSUPP', 'EXDEV', 'EINVAL', 'ENOTTY', 'ENOSYS']

export type FileEntry = Extract<Entry, { kind: 'file' }>

export interface LaidDirectory {
  /** An empty directory; nobody else writes there. */
  readonly path: string
  /** The bytes of its tree. */
  readonly tree: Uint8Array
}

export interface LayInput {
  readonly directories: readonly LaidDirectory[]
  /** `link`: read-only and shared with the store; `copy`: writable. */
  readonly how: 'link' | 'copy'
  /** Of all that is made. */
  readonly timeSeconds: number
  /** 0o755 where it is left out. */
  readonly directoryMode?: number | undefined
  /** With `link`: the tree is the lower layer of an overlay. */
  readonly writable?: Writable | undefined
}

/**
 * Everything in such a tree belongs to the build and has a writable mode. The files of the store have neither, so the links
 * go to copies in `pool`, each of which is made once for many trees.
 */
interface Writable {
  readonly uid: number
  readonly gid: number
  readonly pool: string
}

/** Where are these? Answered with a source each. Asked again, once, for those that were not there. */
export interface LayQuestion {
  readonly files: readonly FileEntry[]
}

export interface LaySource {
  readonly path: string
  /** It becomes a file of its own also where others are links. */
  readonly isCopied: boolean
}

export interface LaidOut {
  /** Directories that were made, empty, for trees still to be read. */
  readonly below: readonly { readonly path: string; readonly ref: BlobRef }[]
  /** For each directory: its names, and the bytes of its files in the tree's words. */
  readonly counts: readonly { readonly entryCount: number; readonly bytes: number }[]
  /** The files that were added to the pool. */
  readonly pooled: { readonly count: number; readonly bytes: number }
}

interface Placement {
  readonly to: string
  readonly entry: FileEntry
}

export type LayJob<T = LaidOut> = Generator<
  LayQuestion | undefined,
  T,
  readonly LaySource[] | undefined
>

/** Throws MESH0210 for what is no tree, ENOENT for a file that is gone. */
export function* layDirectoriesJob(input: LayInput): LayJob {
  const { directories, timeSeconds, writable, directoryMode = 0o755 } = input
  const below: { path: string; ref: BlobRef }[] = []
  const placements: Placement[] = []
  const counts: LaidOut['counts'][number][] = []
  let entryCount = 0
  for (const { path, tree } of directories) {
    const listing = decodeTree(tree)
    const bytes = listing.reduce(
      (sum, { entry }) => sum + (entry.kind === 'file' ? entry.size : 0),
      0,
    )
    counts.push({ entryCount: listing.length, bytes })
    for (const { name, entry } of listing) {
      if (++entryCount % NAMES_PER_TURN === 0) yield undefined
      const to = join(path, name)
      if (entry.kind === 'file') placements.push({ to, entry })
      else if (entry.kind === 'symlink') {
        symlinkSync(entry.target, to)
        lutimesSync(to, timeSeconds, timeSeconds)
      } else {
        mkdirSync(to)
        below.push({ path: to, ref: { digest: entry.digest, size: entry.size } })
      }
    }
  }
  const placer = new Placer(input)
  for (let at = 0; at < placements.length; at += FILES_PER_PART)
    yield* placer.placeAll(placements.slice(at, at + FILES_PER_PART))
  for (const { path } of directories) {
    finish(path, directoryMode, timeSeconds)
    if (writable !== undefined) lchownSync(path, writable.uid, writable.gid)
  }
  return { below, counts, pooled: placer.pooled }
}

class Placer {
  /** By the path of the store's file: a copy of it that has room for more names. */
  readonly #copies = new Map<string, string>()
  readonly #how: LayInput['how']
  readonly #timeSeconds: number
  readonly #writable: Writable | undefined
  readonly pooled = { count: 0, bytes: 0 }
  #canShare = true

  constructor({ how, timeSeconds, writable }: LayInput) {
    this.#writable = writable
    this.#how = how
    this.#timeSeconds = timeSeconds
  }

  *placeAll(placements: readonly Placement[]): LayJob<void> {
    const gone = yield* this.#placeWhere(placements, true)
    if (gone.length > 0) yield* this.#placeWhere(gone, false)
  }

  /** Those whose file was not where it was said to be, if `mayMiss`. */
  *#placeWhere(placements: readonly Placement[], mayMiss: boolean): LayJob<Placement[]> {
    const gone: Placement[] = []
    const sources = yield { files: placements.map(({ entry }) => entry) }
    for (const [at, placement] of placements.entries()) {
      if (at % NAMES_PER_TURN === NAMES_PER_TURN - 1) yield undefined
      const source = sources?.[at]
      if (source === undefined) throw new Error('a question of a job was not answered')
      try {
        if (this.#how === 'copy') yield* this.#copy(source.path, placement)
        else if (this.#writable === undefined) yield* this.#link(source, placement)
        else yield* this.#linkToPool(source, placement, this.#writable)
      } catch (error) {
        if (!mayMiss || !hasCode(error, 'ENOENT')) throw error
        gone.push(placement)
      }
    }
    return gone
  }

  /**
   * A second name for the store's file. Empty files are made anew: a link would save nothing, and every
   * empty file of every tree would be one inode.
   */
  *#link(
    { path: from, isCopied }: LaySource,
    { to, entry }: Placement,
  ): Generator<undefined, void> {
    const mode = entry.executable ? 0o555 : 0o444
    if (entry.size === 0) {
      writeFileSync(to, '', { flag: 'wx', mode })
      finish(to, mode, this.#timeSeconds)
      return
    }
    if (isCopied) {
      yield* this.#copyBytes(from, to, entry.size)
      finish(to, mode, this.#timeSeconds)
      return
    }
    try {
      linkSync(this.#copies.get(from) ?? from, to)
    } catch (error) {
      // As many names as the file system allows: 65,000 on ext4.
      if (!hasCode(error, 'EMLINK')) throw error
      yield* this.#copyBytes(from, to, entry.size)
      finish(to, mode, this.#timeSeconds)
      this.#copies.set(from, to)
    }
  }

  *#linkToPool(
    { path: from, isCopied }: LaySource,
    placement: Placement,
    { pool, uid, gid }: Writable,
  ): Generator<undefined, void> {
    const { to, entry } = placement
    const shared = `${pool}/${entry.digest}${entry.executable ? '.x' : ''}`
    const isShared = !isCopied && entry.size > 0
    if (isShared && isLinked(shared, to)) return
    yield* this.#copy(from, placement)
    lchownSync(to, uid, gid)
    if (!isShared || !isLinked(to, shared)) return
    this.pooled.count += 1
    this.pooled.bytes += entry.size
  }

  *#copy(from: string, { to, entry }: Placement): Generator<undefined, void> {
    yield* this.#copyBytes(from, to, entry.size)
    finish(to, entry.executable ? 0o755 : 0o644, this.#timeSeconds)
  }

  /** Shares the bytes where the file system can. */
  *#copyBytes(from: string, to: string, sizeBytes: number): Generator<undefined, void> {
    if (this.#canShare)
      try {
        copyFileSync(from, to, constants.COPYFILE_EXCL | constants.COPYFILE_FICLONE_FORCE)
        return
      } catch (error) {
        if (!hasCode(error, ...CANNOT_SHARE)) throw error
        this.#canShare = false
      }
    yield* copyPieces(from, to, sizeBytes)
  }
}

/** False where the pool lacks the file, has it already, or was removed meanwhile, and where a file has too many names. */
function isLinked(from: string, to: string): boolean {
  try {
    linkSync(from, to)
    return true
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'EEXIST', 'EMLINK')) return false
    throw error
  }
}

/** In pieces, so that others have their turn. */
function* copyPieces(from: string, to: string, sizeBytes: number): Generator<undefined, void> {
  const source = openSync(from, constants.O_RDONLY | constants.O_NOFOLLOW)
  try {
    const target = openSync(to, 'wx')
    try {
      for (const bytes of readPieces(source, 0, sizeBytes)) {
        for (let at = 0; at < bytes.byteLength;) at += writeSync(target, bytes, at)
        yield undefined
      }
    } finally {
      closeSync(target)
    }
  } finally {
    closeSync(source)
  }
}

function finish(path: string, mode: number, timeSeconds: number): void {
  chmodSync(path, mode) // whatever the umask made of it
  utimesSync(path, timeSeconds, timeSeconds)
}
