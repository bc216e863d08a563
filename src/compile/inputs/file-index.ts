/**
 * What this process remembers of the file system: for each file its identity and digest, and for each directory
 * the names that it lacks. After `refresh`, each entry is compared with the disk again before its first use, except
 * within `presuming`.
 */
import { lstatSync, readdirSync, readFileSync, readlinkSync, statSync, type Stats } from 'node:fs'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { nextTurn } from '../../io/async/map-limited.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { LocalOnly } from '../local/local-only.ts'
import { splitPath, type SplitPath } from './split-path.ts'

/**
 * A file may change again within one tick of the file system's clock and keep its identity. So what was read less than this
 * after a change is read again at the next use. The coarsest file systems count in steps of two seconds.
 */
const TICK_MS = 2_100
/** As the kernel does. */
const LINKS_MAX = 40
/** Entries and absent names together; beyond it the index starts over. */
const ENTRIES_MAX = 2_000_000
/** A larger file keeps its compile local. */
const FILE_BYTES_MAX = 1024 * 1024 * 1024
/** A larger file is taken for data, such as a precompiled header, unless it is included. */
const SOURCE_BYTES_MAX = 256 * 1024 * 1024
/** Listing a directory takes about as long as this many lookups, and one more for each so many entries. */
const LISTING = { lookups: 16, entriesPerLookup: 4 }
/** No file system has another spelling for such a name, except in upper and lower case. */
const PLAIN_NAME = /^[\w.+-]*[\w+-]$/
/** Paths that mean something else to each process. */
const OF_PROCESS = /^\/(?:dev|proc|sys)\/(?!shm(?:\/|$))/

export class FileNode {
  /** Without symbolic links, except for the last segment. Empty for the root directory. */
  readonly path: string
  readonly parent: FileNode
  readonly name: string
  kind: 'dir' | 'file' | 'link' | 'other' = 'dir'
  size = 0
  isExecutable = false
  device = 0
  inode = 0
  changedAtMs = 0
  modifiedAtMs = 0
  /** The `refresh` after which the entry was compared last. */
  epoch = 0
  /** The time of that `refresh`. */
  checkedAtMs = 0
  /** The entry changed so shortly before it was read that its identity proves nothing. */
  isRacy = true
  children: Map<string, FileNode> | undefined
  absent: Set<string> | undefined
  /** Changes whenever a name leaves `absent`. */
  absentVersion = 0
  /** The number of entries when the directory was last listed. */
  listedCount = 0
  target: string | undefined
  digest: Digest | undefined

  constructor(parent: FileNode | undefined, name: string) {
    this.parent = parent ?? this
    this.name = name
    this.path = parent === undefined ? '' : `${parent.path}/${name}`
  }
}

/** The end of a path: the file or directory, and the directory in which the last name of the path was looked up. */
export interface Reached {
  readonly node: FileNode
  readonly directory: FileNode
}

/** Keeps the digests of large files between processes. */
export interface DigestStore {
  get(identity: string): Digest | undefined
  set(identity: string, digest: Digest): void
}
/** A smaller file is hashed in less time than its digest is looked up. */
const STORED_BYTES_MIN = 512 * 1024

export class FileIndex {
  readonly #clock: Clock
  readonly #stat: typeof statSync
  #root = new FileNode(undefined, '')
  #epoch = 1
  #refreshedAtMs = Number.NEGATIVE_INFINITY
  #presumedSinceMs = Infinity
  #entryCount = 0
  /** Links that the current walk has followed. */
  #linkCount = 0
  #refreshing: Promise<void> | undefined

  /** An index that follows links shows each as the file or directory that it leads to, under the link's path. */
  constructor(clock: Clock, { followsLinks } = { followsLinks: false }) {
    this.#stat = followsLinks ? statSync : lstatSync
    this.#clock = clock
  }

  get root(): FileNode {
    return this.#root
  }

  /** After this, the index shows every change that was made before the call. Callers of one turn share the work. */
  refresh(): Promise<void> {
    return (this.#refreshing ??= nextTurn().then(() => {
      this.#refreshing = undefined
      this.#epoch += 1
      this.#refreshedAtMs = this.#clock.nowMs()
      if (this.#entryCount <= ENTRIES_MAX) return
      this.#root = new FileNode(undefined, '')
      this.#entryCount = 0
    }))
  }

  /**
   * During the synchronous `work`, a hashed file that was compared with the disk after `sinceMs` is presumed unchanged.
   * The result is a guess until `stillExists` has compared its files. Directories and links are compared as always.
   */
  presuming<T>(sinceMs: number, work: () => T): T {
    this.#presumedSinceMs = sinceMs
    try {
      return work()
    } finally {
      this.#presumedSinceMs = Infinity
    }
  }

  #isPresumed({ checkedAtMs, digest, isRacy }: FileNode): boolean {
    return checkedAtMs > this.#presumedSinceMs && digest !== undefined && !isRacy
  }

  /**
   * Follows a path as the kernel does. `passed` gets what another machine needs to follow it too: the links, and the
   * directories that `..` leaves. Throws LocalOnly.
   */
  walk(from: FileNode, path: string | SplitPath, passed?: FileNode[]): Reached | undefined {
    this.#linkCount = 0
    return this.#walk(from, typeof path === 'string' ? splitPath(path) : path, passed)
  }

  #walk(from: FileNode, path: SplitPath, passed: FileNode[] | undefined): Reached | undefined {
    let node = path.isAbsolute ? this.#root : from
    let directory = node
    for (const name of path.names) {
      if (node.kind !== 'dir') return undefined
      directory = node
      if (name === '..') passed?.push(node)
      const next = name === '..' ? node.parent : this.#child(node, name)
      if (next === undefined) return undefined
      if (next.kind === 'link') {
        if ((this.#linkCount += 1) > LINKS_MAX) return undefined
        passed?.push(next)
        const target = this.#walk(node, splitPath(this.targetOf(next)), passed)
        if (target === undefined) return undefined
        node = target.node
      } else node = next
    }
    return { node, directory }
  }

  /** Compares an entry and the directories above it with the disk. Throws LocalOnly. */
  stillExists(node: FileNode): boolean {
    const { parent, name } = node
    if (parent === node || node.epoch === this.#epoch) return true
    return this.stillExists(parent) && parent.kind === 'dir' && this.#child(parent, name) === node
  }

  /** Throws LocalOnly. */
  targetOf(link: FileNode): string {
    return (link.target ??= readTarget(link))
  }

  #child(directory: FileNode, name: string): FileNode | undefined {
    // Only the root directory is not reached through its parent.
    if (directory.epoch !== this.#epoch) this.#update(directory, lstatSync(directory.path || '/'))
    if (directory.absent?.has(name) === true) return undefined
    let node = directory.children?.get(name)
    if (node !== undefined && (node.epoch === this.#epoch || this.#isPresumed(node))) return node
    const path = node?.path ?? `${directory.path}/${name}`
    if (node === undefined && OF_PROCESS.test(path)) throw new LocalOnly(`it reads ${path}`)
    const stat = statOf(path, this.#stat)
    if (stat === undefined) {
      directory.children?.delete(name)
      ;(directory.absent ??= new Set()).add(name)
      this.#entryCount += 1
      return undefined
    }
    if (node === undefined) {
      node = new FileNode(directory, name)
      ;(directory.children ??= new Map()).set(name, node)
      this.#entryCount += 1
    }
    this.#update(node, stat)
    return node
  }

  #update(node: FileNode, stat: Stats): void {
    node.epoch = this.#epoch
    node.checkedAtMs = this.#refreshedAtMs
    const isSame =
      stat.ctimeMs === node.changedAtMs &&
      stat.mtimeMs === node.modifiedAtMs &&
      stat.size === node.size &&
      stat.ino === node.inode &&
      stat.dev === node.device
    if (isSame && !node.isRacy) return
    node.kind = kindOf(stat)
    node.inode = stat.ino
    node.device = stat.dev
    node.size = stat.size
    node.isExecutable = (stat.mode & 0o111) !== 0
    node.changedAtMs = stat.ctimeMs
    node.modifiedAtMs = stat.mtimeMs
    node.isRacy = this.#clock.wallMs() - stat.ctimeMs < TICK_MS
    const absentCount = node.absent?.size ?? 0
    pruneAbsent(node)
    const droppedCount = absentCount - (node.absent?.size ?? 0)
    this.#entryCount -= droppedCount
    if (droppedCount > 0) node.absentVersion += 1
    node.target = undefined
    node.digest = undefined
  }

  /** Throws LocalOnly. */
  digestOf(node: FileNode, stored: DigestStore): Digest {
    if (node.digest !== undefined) return node.digest
    if (node.isRacy || node.size < STORED_BYTES_MIN) return (node.digest = sha256(read(node)))
    const identity = [
      node.path,
      node.device,
      node.inode,
      node.size,
      node.changedAtMs,
      node.modifiedAtMs,
    ].join()
    node.digest = stored.get(identity)
    if (node.digest === undefined) stored.set(identity, (node.digest = sha256(read(node))))
    return node.digest
  }

  /** Reads a source file, and records the digest of exactly these bytes. Throws LocalOnly. */
  readSource(node: FileNode): { readonly bytes: Buffer; readonly digest: Digest } {
    const bytes = read(node, SOURCE_BYTES_MAX)
    node.digest = sha256(bytes)
    return { bytes, digest: node.digest }
  }
}

/**
 * Keeps the names that a changed directory still lacks. Each object changes its directory, and if that is on the search
 * path, each compile would otherwise look up the names of all its headers there again.
 */
function pruneAbsent(node: FileNode): void {
  const { absent } = node
  node.absent = undefined
  const lookups = LISTING.lookups + node.listedCount / LISTING.entriesPerLookup
  if (absent === undefined || absent.size < lookups) return
  let names: string[]
  try {
    // The dot needs the same permission as a lookup.
    names = readdirSync(`${node.path}/.`)
  } catch {
    return // The lookups report what is wrong.
  }
  node.listedCount = names.length
  if (/[^ -~]/.test(names.join(''))) return
  const present = new Set(names.map((name) => name.toLowerCase()))
  for (const name of absent)
    if (!PLAIN_NAME.test(name) || present.has(name.toLowerCase())) absent.delete(name)
  node.absent = absent
}

function kindOf(stat: Stats): FileNode['kind'] {
  if (stat.isFile()) return 'file'
  if (stat.isDirectory()) return 'dir'
  return stat.isSymbolicLink() ? 'link' : 'other'
}

function statOf(path: string, stat: typeof statSync): Stats | undefined {
  try {
    return stat(path, { throwIfNoEntry: false })
  } catch (error) {
    if (hasCode(error, 'ENOTDIR', 'ELOOP', 'ENAMETOOLONG', 'ERR_INVALID_ARG_VALUE'))
      return undefined
    throw new LocalOnly(`${path} cannot be read`, { cause: error })
  }
}

function readTarget({ path }: FileNode): string {
  const target = readlinkSync(path)
  if (target.includes('\uFFFD')) throw new LocalOnly(`the target of ${path} is not UTF-8`)
  return target
}

function read({ path, kind, size }: FileNode, bytesMax = FILE_BYTES_MAX): Buffer {
  if (kind !== 'file') throw new LocalOnly(`${path} is not a regular file`)
  if (size > bytesMax) throw new LocalOnly(`${path} has more than ${bytesMax} bytes`)
  let bytes: Buffer
  try {
    bytes = readFileSync(path)
  } catch (error) {
    throw new LocalOnly(`${path} cannot be read`, { cause: error })
  }
  if (bytes.byteLength !== size) throw new LocalOnly(`${path} changed while it was read`)
  return bytes
}
