/**
 * An in-memory cache of the file system: each file's stat data and digest, and the names missing from each directory.
 * After `refresh`, each entry is checked against the disk before its first use, except within `presuming`.
 */
import {
  lstatSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  readSync,
  statSync,
  type Stats,
} from 'node:fs'
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { openFile, PIECE_BYTES } from '../../io/fs/file-io.ts'
import { Hasher, isDigest, sha256, type Digest } from '../../wire/core/digest.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'
import { FileSystemTypes, timeScopeOf } from './file-times.ts'
import { keepContents } from './recent-contents.ts'
import { splitPath, type SplitPath } from './split-path.ts'

/**
 * The coarsest timestamp granularity (2 s), plus a margin. A file read this soon after a change may change again with
 * the same timestamp, so it is reread at the next use.
 */
const TICK_MS = 2_100
/** A cache hit rechecks files that it has checked longer ago. A real compiler races with edits too. */
export const UNCHECKED_MS_MAX = 100
const LACKED_LISTS_MAX = 64
/** Maximum number of symlinks followed per path, as in the kernel. */
const LINKS_MAX = 40
/** Maximum total of entries and absent names. The index is reset when it grows larger. */
const ENTRIES_MAX = 2_000_000
/** The memory for an entry or absent name, with what callers derive from it. */
const ENTRY_BYTES = 500
/** Maximum input size. A compile with a larger input runs locally. */
const FILE_BYTES_MAX = 1024 * 1024 * 1024
/** Maximum size of a file that is parsed as source. Data files such as precompiled headers may be larger. */
const SOURCE_BYTES_MAX = 256 * 1024 * 1024
/** Cost of a readdir relative to one file lookup: a fixed part, plus one per `entriesPerLookup` entries. */
const LISTING = { lookups: 16, entriesPerLookup: 4 }
/** Matches names that file systems never normalize, apart from case folding. */
const PLAIN_NAME = /^[\w.+-]*[\w+-]$/
/** Matches paths whose meaning depends on the process. */
const OF_PROCESS = /^\/(?:dev|proc|sys)\/(?!shm(?:\/|$))/

export class FileNode {
  /** Absolute path with symlinks resolved, except in the last segment. Empty for the root directory. */
  readonly path: string
  readonly parent: FileNode
  readonly name: string
  kind: 'dir' | 'file' | 'link' | 'other' = 'dir'
  size = 0
  isExecutable = false
  mode = 0
  device = 0
  inode = 0
  changedAtMs = 0
  modifiedAtMs = 0
  /** Number of the `refresh` after which the entry was last checked against the disk. */
  epoch = 0
  /** When the entry was last checked against the disk. */
  checkedAtMs = 0
  /** Whether the entry can change with the same timestamps: it has just changed, or it has no `timeScope`. */
  isRacy = true
  /** See `timeScopeOf`. */
  timeScope: string | undefined
  children: Map<string, FileNode> | undefined
  absent: Set<string> | undefined
  /** Version of the directory's negative lookup cache; changes whenever a name is removed from it. */
  absentVersion = 0
  /** Changes with the entry's kind, and with each change of a symlink. */
  kindVersion = 0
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

/** A resolved path: its node, and the directory in which its last component was looked up. */
export interface ResolvedPath {
  readonly node: FileNode
  readonly directory: FileNode
}

/** The entries on which the results of some walks depend. */
export interface WalkRecord {
  readonly visited: readonly FileNode[]
  /** The sum of their versions, which only grow. */
  readonly version: number
}

/** Some walks end as they did while these entries keep their kinds and targets, and these directories lack these names. */
export interface Witnesses {
  readonly nodes: Set<FileNode>
  readonly absent: Map<FileNode, string[]>
}

/** The error that the kernel gives for a path that leads nowhere. Compilers ignore only some. */
type WalkFailure = 'ENOENT' | 'ENOTDIR' | 'ELOOP'

const versionOf = (node: FileNode): number => node.absentVersion + node.kindVersion

/** Keeps what was computed from a file between processes, for as long as the file is unchanged. */
export interface FactCache {
  get(kind: string, file: FileNode): unknown
  set(kind: string, file: FileNode, value: unknown): void
}

export class FileIndex {
  readonly #clock: Clock
  readonly #stat: typeof statSync
  #root = new FileNode(undefined, '')
  readonly #byPath = new Map<string, FileNode>()
  readonly #types = new FileSystemTypes()
  #epoch = 1
  #refreshedAtMs = Number.NEGATIVE_INFINITY
  #presumedSinceMs = Infinity
  #entryCount = 0
  /** Links that the current walk has followed. */
  #linkCount = 0
  #failure: WalkFailure | undefined
  #refreshing: Promise<void> | undefined
  #visited: Set<FileNode> | undefined
  #witnesses: Witnesses | undefined
  /** The lists of names that a directory is known to lack, for one version of its absent names. */
  readonly #lacked = new WeakMap<
    FileNode,
    { readonly version: number; readonly lists: Set<string> }
  >()
  #retainedBytes = 0

  /** With `followsLinks`, each symlink appears as its target, under the link's path. */
  constructor(clock: Clock, { followsLinks } = { followsLinks: false }) {
    this.#stat = followsLinks ? statSync : lstatSync
    this.#clock = clock
  }

  get root(): FileNode {
    return this.#root
  }

  /** An estimate of the memory that dropping the index would free. */
  get memoryBytes(): number {
    return this.#entryCount * ENTRY_BYTES + this.#retainedBytes
  }

  /** Counts memory that a caller keeps for as long as the index lives. */
  retain(bytes: number): void {
    this.#retainedBytes += bytes
  }

  /** Makes all earlier file changes visible. Calls in the same event loop turn share one refresh. */
  refresh(): Promise<void> {
    return (this.#refreshing ??= nextTurn().then(() => {
      this.#refreshing = undefined
      this.#invalidate()
    }))
  }

  /** Changes with each refresh. */
  get epoch(): number {
    return this.#epoch
  }

  /** Makes the changes visible that preceded the moment of this epoch. Compiles that have queued share one refresh. */
  refreshSince(epoch: number): void {
    const isOld = this.#clock.nowMs() - this.#refreshedAtMs > UNCHECKED_MS_MAX
    if (epoch === this.#epoch || isOld) this.#invalidate()
  }

  #invalidate(): void {
    this.#epoch += 1
    this.#types.clear()
    this.#refreshedAtMs = this.#clock.nowMs()
    if (this.#entryCount <= ENTRIES_MAX) return
    this.#root = new FileNode(undefined, '')
    this.#byPath.clear()
    this.#entryCount = 0
  }

  /**
   * Runs `work` synchronously without re-statting hashed files that were checked after `sinceMs`; directories and
   * symlinks are still checked. The caller must confirm the files later with `stillExists`.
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
   * Resolves a path as the kernel does. Appends to `passed` the nodes that a worker also needs to resolve it: symlinks,
   * and directories left through `..`. Throws LocalOnly.
   */
  walk(from: FileNode, path: string | SplitPath, passed?: FileNode[]): ResolvedPath | undefined {
    this.#linkCount = 0
    this.#failure = undefined
    return this.#walk(from, typeof path === 'string' ? splitPath(path) : path, passed)
  }

  /** Why the last walk has led nowhere, if it has. */
  get failure(): WalkFailure | undefined {
    return this.#failure
  }

  #fail(failure: WalkFailure): undefined {
    this.#failure = failure
  }

  #walk(from: FileNode, path: SplitPath, passed: FileNode[] | undefined): ResolvedPath | undefined {
    let node = path.isAbsolute ? this.#root : from
    let directory = node
    for (const name of path.names) {
      if (node.kind !== 'dir' || name === '..') this.#witnesses?.nodes.add(node)
      if (node.kind !== 'dir') return this.#fail('ENOTDIR')
      directory = node
      if (name === '..') passed?.push(node)
      const next = name === '..' ? node.parent : this.#child(node, name)
      this.#visited?.add(node).add(next ?? node)
      if (next === undefined) {
        const absent = this.#witnesses?.absent
        if (absent !== undefined && absent.get(node)?.push(name) === undefined)
          absent.set(node, [name])
        return this.#fail('ENOENT')
      }
      if (next.kind === 'link') {
        this.#witnesses?.nodes.add(next)
        if ((this.#linkCount += 1) > LINKS_MAX) return this.#fail('ELOOP')
        passed?.push(next)
        const target = this.#walk(node, splitPath(this.targetOf(next)), passed)
        if (target === undefined) return undefined
        node = target.node
      } else node = next
    }
    this.#witnesses?.nodes.add(node)
    return { node, directory }
  }

  /** Runs `work`, and adds what its walks rely on to `witnesses`. */
  witnessing<T>(witnesses: Witnesses, work: () => T): T {
    this.#witnesses = witnesses
    try {
      return work()
    } finally {
      this.#witnesses = undefined
    }
  }

  /** Whether a directory that is up to date has none of the names, which slashes separate. Throws LocalOnly. */
  lacksAll(directory: FileNode, names: string): boolean {
    const { absentVersion: version } = directory
    let known = this.#lacked.get(directory)
    if (known?.version !== version || known.lists.size >= LACKED_LISTS_MAX)
      this.#lacked.set(directory, (known = { version, lists: new Set() }))
    if (known.lists.has(names)) return true
    if (names.split('/').some((name) => name !== '' && this.#child(directory, name))) return false
    // A copy does not keep the rest of the record in memory.
    known.lists.add(Buffer.from(names).toString())
    return true
  }

  /** Returns the entry at a real absolute path, without following any symlink. Throws LocalOnly. */
  entryAt(path: string): FileNode | undefined {
    let node = path === '' ? this.#root : this.#byPath.get(path)
    if (node !== undefined && this.stillExists(node)) return node
    const slash = path.lastIndexOf('/')
    const directory = slash < 0 ? undefined : this.entryAt(path.slice(0, slash))
    node = directory?.kind === 'dir' ? this.#child(directory, path.slice(slash + 1)) : undefined
    if (node !== undefined) this.#byPath.set(node.path, node)
    return node
  }

  /** Runs `work`, and records what its walks depend on. Calls cannot be nested. */
  record(work: () => void): WalkRecord {
    const visited = (this.#visited = new Set<FileNode>())
    try {
      work()
    } finally {
      this.#visited = undefined
    }
    let version = 0
    for (const node of visited) version += versionOf(node)
    return { visited: [...visited], version }
  }

  /** Whether the recorded walks would reach the same entries now. Updates those entries as a walk does. Throws LocalOnly. */
  isCurrent({ visited, version }: WalkRecord): boolean {
    let sum = 0
    for (const node of visited) {
      if (!this.stillExists(node)) return false
      sum += versionOf(node)
    }
    return sum === version
  }

  /** Compares an entry and the directories above it with the disk. Throws LocalOnly. */
  stillExists(node: FileNode): boolean {
    const { parent, name } = node
    if (parent === node && node.epoch !== this.#epoch) this.#update(node, lstatSync('/'))
    if (node.epoch === this.#epoch) return true
    return this.stillExists(parent) && parent.kind === 'dir' && this.#child(parent, name) === node
  }

  /** Returns what each path leads to. A path through a directory that this user cannot enter leads nowhere. */
  nodesAt(paths: readonly string[]): (FileNode | undefined)[] {
    return paths.map((path) => {
      try {
        return this.walk(this.root, path)?.node
      } catch (error) {
        if (error instanceof LocalOnly) return undefined
        throw error
      }
    })
  }

  /** Returns a text that changes when one of the paths is changed, created or removed. */
  stampOf(paths: readonly string[]): string {
    return paths
      .map((path) => {
        const [node] = this.nodesAt([path])
        return node === undefined ? this.#failure : `${node.inode}:${node.changedAtMs}`
      })
      .join()
  }

  targetOf(link: FileNode): string {
    return (link.target ??= readTarget(link))
  }

  #child(directory: FileNode, name: string): FileNode | undefined {
    // Revalidate `/` here; every other directory was revalidated when it was looked up in its parent.
    if (directory.epoch !== this.#epoch) this.#update(directory, lstatSync(directory.path || '/'))
    if (directory.absent?.has(name) === true) return undefined
    let node = directory.children?.get(name)
    if (node !== undefined && (node.epoch === this.#epoch || this.#isPresumed(node))) return node
    const path = node?.path ?? `${directory.path}/${name}`
    if (node === undefined && OF_PROCESS.test(path))
      throw new LocalOnly(because('readsStream', path))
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
    if (node.kind !== kindOf(stat) || node.kind === 'link') node.kindVersion += 1
    node.kind = kindOf(stat)
    node.inode = stat.ino
    node.device = stat.dev
    node.size = stat.size
    node.isExecutable = (stat.mode & 0o111) !== 0
    node.mode = stat.mode
    node.changedAtMs = stat.ctimeMs
    node.modifiedAtMs = stat.mtimeMs
    const type = this.#types.of(stat.dev, (node.kind === 'link' ? node.parent : node).path || '/')
    node.timeScope = timeScopeOf(stat, type, this.#root.device)
    node.isRacy = node.timeScope === undefined || this.#clock.wallMs() - stat.ctimeMs < TICK_MS
    const absentCount = node.absent?.size ?? 0
    pruneAbsent(node, this.#stat)
    const droppedCount = absentCount - (node.absent?.size ?? 0)
    this.#entryCount -= droppedCount
    if (droppedCount > 0) node.absentVersion += 1
    node.target = undefined
    node.digest = undefined
  }

  /** Returns a file's digest, hashing the file unless the digest is cached. Throws LocalOnly. */
  digestOf(node: FileNode, facts: FactCache): Digest {
    if (node.digest !== undefined) return node.digest
    const saved = facts.get('digest', node)
    if (typeof saved === 'string' && isDigest(saved)) return (node.digest = saved)
    facts.set('digest', node, (node.digest = hash(node)))
    return node.digest
  }

  /** Spares a file that was just written from being hashed at each use. Only for files that are replaced, never edited. */
  trustTimestamps(node: FileNode): void {
    // A file system with whole seconds may give a replacement the same inode and time.
    if (node.changedAtMs % 1000 !== 0) node.isRacy = false
  }

  /** Reads a source file, and records the digest of exactly these bytes. Throws LocalOnly. */
  readSource(
    node: FileNode,
    facts?: FactCache,
  ): { readonly bytes: Buffer; readonly digest: Digest } {
    const bytes = read(node, SOURCE_BYTES_MAX)
    node.digest = sha256(bytes)
    facts?.set('digest', node, node.digest)
    keepContents(node.digest, bytes)
    return { bytes, digest: node.digest }
  }
}

/**
 * Keeps the negative cache entries that are still valid after a directory changed. Otherwise, writing an object into a
 * search path directory would force every compile to repeat its lookups there.
 */
function pruneAbsent(node: FileNode, stat: typeof statSync): void {
  const { absent } = node
  node.absent = undefined
  const lookups = LISTING.lookups + node.listedCount / LISTING.entriesPerLookup
  if (absent === undefined) return
  let names: string[]
  try {
    if (absent.size < lookups) {
      for (const name of absent) if (statOf(`${node.path}/${name}`, stat)) absent.delete(name)
      node.absent = absent
      return
    }
    // Append `/.` so that listing needs the directory's execute permission, just like opening a file in it.
    names = readdirSync(`${node.path}/.`)
  } catch {
    return // Later lookups report the error.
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
    throw new LocalOnly(because('unreadable', path), { cause: error })
  }
}

function readTarget({ path }: FileNode): string {
  const target = readlinkSync(path)
  if (target.includes('\uFFFD')) throw new LocalOnly(because('garbledLink', path))
  return target
}

/** Reads large files in pieces, since the libraries of a compiler have hundreds of megabytes. */
function hash(node: FileNode): Digest {
  const { path, size } = node
  if (size <= PIECE_BYTES || size > FILE_BYTES_MAX) return sha256(read(node))
  const hasher = new Hasher()
  const piece = Buffer.allocUnsafe(PIECE_BYTES)
  let total = 0
  try {
    using file = openFile(path, 'r')
    for (let count; total <= size && (count = readSync(file.fd, piece)) > 0; total += count)
      hasher.update(piece.subarray(0, count))
  } catch (error) {
    throw new LocalOnly(because('unreadable', path), { cause: error })
  }
  if (total !== size) throw new LocalOnly(because('changedDuringRead', path))
  return hasher.digest()
}

function read({ path, kind, size }: FileNode, bytesMax = FILE_BYTES_MAX): Buffer {
  if (kind !== 'file') throw new LocalOnly(because('irregularFile', path))
  if (size > bytesMax) throw new LocalOnly(because('largeFile', path, bytesMax))
  let bytes: Buffer
  try {
    bytes = readFileSync(path)
  } catch (error) {
    throw new LocalOnly(because('unreadable', path), { cause: error })
  }
  if (bytes.byteLength !== size) throw new LocalOnly(because('changedDuringRead', path))
  return bytes
}
