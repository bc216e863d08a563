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

/** Number of store paths requested per message. */
const FILES_PER_PART = 1024
/** Number of entries (under 1 ms) between yields to other jobs. */
const NAMES_PER_TURN = 64

/** Error codes of file systems without reflink support. */
const CANNOT_SHARE = ['ENOTSUP', 'EOPNOTSUPP', 'EXDEV', 'EINVAL', 'ENOTTY', 'ENOSYS']

export type FileEntry = Extract<Entry, { kind: 'file' }>

export interface DirectoryToMaterialize {
  /** An empty directory that only this job writes to. */
  readonly path: string
  /** The directory's encoded listing. */
  readonly tree: Uint8Array
}

export interface MaterializeInput {
  readonly directories: readonly DirectoryToMaterialize[]
  /** The mtime of all created entries. */
  readonly timeSeconds: number
  /** Defaults to 0o755. */
  readonly directoryMode?: number | undefined
  /** Set if the linked tree is the lower layer of an overlay mount. */
  readonly writable?: Writable | undefined
}

/**
 * Options for a tree that the build owns and may write. Store files have the wrong owner and mode, so the tree links to
 * copies in `pool`, which many trees share.
 */
interface Writable {
  readonly uid: number
  readonly gid: number
  readonly pool: string
  /** Gives the copies the modes of the store's files. */
  readonly isReadOnly?: boolean
}

/** Requests the store path of each file. Files that turn out to be missing are requested once more. */
export interface SourcePathsRequest {
  readonly files: readonly FileEntry[]
}

export interface MaterializeSource {
  readonly path: string
  /** Copy this file even in `link` mode. */
  readonly isCopied: boolean
}

export interface MaterializeResult {
  /** Subdirectories that were created empty and still have to be filled. */
  readonly below: readonly { readonly path: string; readonly ref: BlobRef }[]
  /** Each directory's entry count and total file size, according to its listing. */
  readonly counts: readonly { readonly entryCount: number; readonly bytes: number }[]
  /** Number and size of the files added to the shared pool of writable copies. */
  readonly pooled: { readonly count: number; readonly bytes: number }
}

interface Placement {
  readonly to: string
  readonly entry: FileEntry
}

export type MaterializeJob<T = MaterializeResult> = Generator<
  SourcePathsRequest | undefined,
  T,
  readonly MaterializeSource[] | undefined
>

/** Fills directories from their listings. Throws MESH0210 for a bad listing, and ENOENT for a missing store file. */
export function* materializeDirectoriesJob(input: MaterializeInput): MaterializeJob {
  const { directories, timeSeconds, writable, directoryMode = 0o755 } = input
  const below: { path: string; ref: BlobRef }[] = []
  const placements: Placement[] = []
  const counts: MaterializeResult['counts'][number][] = []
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
        if (writable !== undefined) lchownSync(to, writable.uid, writable.gid)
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
  /** Replacement link sources for store files that reached the hard link limit, by store path. */
  readonly #copies = new Map<string, string>()
  readonly #timeSeconds: number
  readonly #writable: Writable | undefined
  readonly pooled = { count: 0, bytes: 0 }
  #canShare = true

  constructor({ timeSeconds, writable }: MaterializeInput) {
    this.#writable = writable
    this.#timeSeconds = timeSeconds
  }

  *placeAll(placements: readonly Placement[]): MaterializeJob<void> {
    const gone = yield* this.#placeWhere(placements, true)
    if (gone.length > 0) yield* this.#placeWhere(gone, false)
  }

  /** Links or copies the files. With `mayMiss`, returns those whose source was missing instead of throwing. */
  *#placeWhere(placements: readonly Placement[], mayMiss: boolean): MaterializeJob<Placement[]> {
    const gone: Placement[] = []
    const sources = yield { files: placements.map(({ entry }) => entry) }
    for (const [at, placement] of placements.entries()) {
      if (at % NAMES_PER_TURN === NAMES_PER_TURN - 1) yield undefined
      const source = sources?.[at]
      if (source === undefined) throw new Error('a question of a job was not answered')
      try {
        if (this.#writable === undefined) yield* this.#link(source, placement)
        else yield* this.#linkToPool(source, placement, this.#writable)
      } catch (error) {
        if (!mayMiss || !hasCode(error, 'ENOENT')) throw error
        gone.push(placement)
      }
    }
    return gone
  }

  /** Hard-links a store file. Empty files are created instead: linking saves nothing, and all would share one inode. */
  *#link(
    { path: from, isCopied }: MaterializeSource,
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
      // The file has reached the hard link limit (65,000 on ext4).
      if (!hasCode(error, 'EMLINK')) throw error
      yield* this.#copyBytes(from, to, entry.size)
      finish(to, mode, this.#timeSeconds)
      this.#copies.set(from, to)
    }
  }

  *#linkToPool(
    { path: from, isCopied }: MaterializeSource,
    placement: Placement,
    { pool, uid, gid, isReadOnly = false }: Writable,
  ): Generator<undefined, void> {
    const { to, entry } = placement
    const mode = (entry.executable ? 0o555 : 0o444) | (isReadOnly ? 0 : 0o200)
    const shared = `${pool}/${entry.digest}.${mode}`
    const isShared = !isCopied && entry.size > 0
    if (isShared && isLinked(shared, to)) return
    yield* this.#copyBytes(from, to, entry.size)
    finish(to, mode, this.#timeSeconds)
    lchownSync(to, uid, gid)
    if (!isShared || !isLinked(to, shared)) return
    this.pooled.count += 1
    this.pooled.bytes += entry.size
  }

  /** Copies a file, as a reflink if the file system supports it. */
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

/** Copies a file in pieces, yielding to other jobs in between. */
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
  chmodSync(path, mode) // override the umask
  utimesSync(path, timeSeconds, timeSeconds)
}
