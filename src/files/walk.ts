/**
 * Walks a path and builds its tree listings, leaving file contents to the caller.
 *
 * It is a generator so that both the asynchronous client and synchronous file threads can drive it. Never follows
 * symlinks. Throws MESH0205, MESH0207 and MESH0210.
 */
import { lstatSync, opendirSync, readdirSync, readlinkSync, type BigIntStats } from 'node:fs'
import { join } from 'node:path'
import type { NarScanner } from '../formats/nar-scanner.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import { sha256, type BlobRef } from '../wire/core/digest.ts'
import {
  compareNames,
  encodeTree,
  SYMLINK_TARGET_BYTES_MAX,
  TREE_DEPTH_MAX,
  TREE_ENTRIES_MAX,
  type Entry,
  type TreeEntry,
} from '../wire/core/tree.ts'
import { isExcluded } from './path-globs.ts'
import {
  describeFileType,
  fileChangedError,
  unsupportedFileError,
  treeTooLargeError,
  unreadableFileError,
} from './file-errors.ts'

/** Number of entries between yields to other work. */
const ENTRIES_PER_TURN = 64
/** Minimum listing bytes per file, besides its name. Used to reject oversized listings before reading files. */
const FILE_BYTES_MIN = 70
/** If a directory's `stat` size exceeds this, its entries are counted before all names are loaded into memory. */
const LARGE_DIRECTORY_BYTES = 1024n * 1024n

/**
 * `files`: the caller responds with the files' refs, in order. `tree`: a listing, yielded after all its entries.
 * Undefined: a chance to run other work.
 */
type WalkStep =
  | { readonly kind: 'files'; readonly paths: readonly string[] }
  | { readonly kind: 'tree'; readonly ref: BlobRef; readonly bytes: Uint8Array<ArrayBuffer> }
  | undefined
export type TreeWalkGenerator<T = Entry> = Generator<WalkStep, T, readonly BlobRef[] | undefined>

export interface WalkedFile {
  readonly path: string
  /** Path relative to the root of the walk. */
  readonly relative: string
  readonly stat: BigIntStats
}

export interface WalkOptions {
  /** Globs to exclude; see path-globs.ts. */
  readonly exclude?: readonly string[] | undefined
  /** Returns true to skip an entry. Called before the entry is read. */
  readonly leaveOut?: ((found: WalkedFile) => boolean) | undefined
  /** Makes the walk follow the order of a NAR, one file at a time. The caller adds the contents of each file. */
  readonly scanner?: NarScanner | undefined
}

export function walk(path: string, options: WalkOptions = {}): TreeWalkGenerator {
  return walkNode({ path, relative: '', depth: 0 }, options)
}

function* walkNode(
  place: Omit<Directory, 'sizeBytes'>,
  options: WalkOptions,
  known?: BigIntStats,
): TreeWalkGenerator {
  const { path } = place
  const { scanner } = options
  const stat = known ?? lstat(path)
  let entry: Entry
  if (stat.isDirectory()) {
    scanner?.directory()
    entry = yield* walkDirectory({ ...place, sizeBytes: stat.size }, options)
  } else if (stat.isSymbolicLink()) {
    entry = { kind: 'symlink', target: readTarget(path) }
    scanner?.link(entry.target)
  } else if (stat.isFile()) {
    scanner?.file(Number(stat.size), isExecutable(stat))
    const [ref] = (yield { kind: 'files', paths: [path] }) ?? []
    entry = fileEntry(ref, stat)
    if (scanner !== undefined && ref?.size !== Number(stat.size)) throw fileChangedError(path)
  } else throw unsupportedFileError(path, `is a ${describeFileType(stat)}`)
  scanner?.end()
  return entry
}

interface Directory {
  readonly path: string
  /** Path relative to the root, with a trailing `/`; empty for the root. */
  readonly relative: string
  readonly depth: number
  /** The directory's own `stat` size. */
  readonly sizeBytes: bigint
}

function* walkDirectory(
  { path, relative, depth, sizeBytes }: Directory,
  options: WalkOptions,
): TreeWalkGenerator {
  const { exclude = [], leaveOut, scanner } = options
  if (depth >= TREE_DEPTH_MAX)
    throw treeTooLargeError(path, `lies deeper than ${TREE_DEPTH_MAX} directories`)
  const isTaken = (name: string): boolean =>
    !isExcluded(exclude, `${relative}${name}`, () => lstat(join(path, name)).isDirectory())
  const isTooMany = sizeBytes > LARGE_DIRECTORY_BYTES && hasTooMany(path, isTaken)
  const names = isTooMany ? [] : list(path).filter(isTaken)
  if (isTooMany || names.length > TREE_ENTRIES_MAX)
    throw treeTooLargeError(path, `has more than ${TREE_ENTRIES_MAX} entries, which is the limit`)
  const entries: TreeEntry[] = []
  const files: { readonly name: string; readonly path: string; readonly stat: BigIntStats }[] = []
  /** The entries that are walked one at a time. */
  const nodes: typeof files = []
  let listingBytes = 0
  if (scanner !== undefined) names.sort(compareNames)
  for (const [at, name] of names.entries()) {
    if (at % ENTRIES_PER_TURN === ENTRIES_PER_TURN - 1) yield undefined
    const child = join(path, name)
    const stat = lstat(child)
    if (leaveOut?.({ path: child, relative: `${relative}${name}`, stat }) === true) continue
    if (stat.isDirectory() || scanner !== undefined) nodes.push({ name, path: child, stat })
    else if (stat.isSymbolicLink())
      entries.push({ name, entry: { kind: 'symlink', target: readTarget(child) } })
    else if (stat.isFile()) files.push({ name, path: child, stat })
    else throw unsupportedFileError(child, `is a ${describeFileType(stat)}`)
    listingBytes += name.length + (stat.isFile() ? FILE_BYTES_MIN : 0)
    if (listingBytes > OBJECT_BYTES_MAX)
      throw treeTooLargeError(
        path,
        `has a listing of more than ${OBJECT_BYTES_MAX} bytes, which is the limit`,
      )
  }
  if (files.length > 0) {
    const refs = (yield { kind: 'files', paths: files.map((file) => file.path) }) ?? []
    for (const [at, { name, stat }] of files.entries())
      entries.push({ name, entry: fileEntry(refs[at], stat) })
  }
  for (const { name, path: child, stat } of nodes) {
    const place = { path: child, relative: `${relative}${name}/`, depth: depth + 1 }
    scanner?.entry(name)
    entries.push({ name, entry: yield* walkNode(place, options, stat) })
    scanner?.end()
  }
  return yield* listing(path, entries)
}

function* listing(path: string, entries: readonly TreeEntry[]): TreeWalkGenerator {
  const bytes = encodeTree(entries)
  const size = bytes.byteLength
  if (size > OBJECT_BYTES_MAX)
    throw treeTooLargeError(
      path,
      `has a listing of ${size} bytes, the limit is ${OBJECT_BYTES_MAX}`,
    )
  const ref = { digest: sha256(bytes), size }
  yield { kind: 'tree', ref, bytes }
  return { kind: 'dir', ...ref }
}

export function fileEntry(ref: BlobRef | undefined, stat: BigIntStats): Entry {
  if (ref === undefined) throw new Error('a step of a walk was not answered')
  const { digest, size } = ref
  return { kind: 'file', digest, size, executable: isExecutable(stat) }
}

const isExecutable = ({ mode }: BigIntStats): boolean => (mode & 0o111n) !== 0n

/** Checks the entry limit without loading all names. Slower than `list` for a small directory. */
function hasTooMany(path: string, isTaken: (name: string) => boolean): boolean {
  try {
    using directory = opendirSync(path, { bufferSize: 1024 })
    let count = 0
    for (let entry = directory.readSync(); entry !== null; entry = directory.readSync())
      if (isTaken(entry.name) && (count += 1) > TREE_ENTRIES_MAX) return true
    return false
  } catch (error) {
    throw unreadableFileError(path, error)
  }
}

function list(path: string): string[] {
  try {
    return readdirSync(path, { encoding: 'buffer' }).map((name) => utf8(name, path))
  } catch (error) {
    throw unreadableFileError(path, error)
  }
}

function lstat(path: string): BigIntStats {
  try {
    return lstatSync(path, { bigint: true })
  } catch (error) {
    throw unreadableFileError(path, error)
  }
}

function readTarget(path: string): string {
  const target = utf8(readlinkSync(path, { encoding: 'buffer' }), path)
  const length = Buffer.byteLength(target)
  if (length > SYMLINK_TARGET_BYTES_MAX)
    throw unsupportedFileError(
      path,
      `has a target of ${length} bytes, the limit is ${SYMLINK_TARGET_BYTES_MAX}`,
    )
  return target
}

/** Decodes a name or link target; throws if it is not valid UTF-8. */
function utf8(bytes: Buffer, where: string): string {
  const name = bytes.toString('utf8')
  if (Buffer.from(name).equals(bytes)) return name
  throw unsupportedFileError(
    where,
    `has a name or target that is not UTF-8: ${JSON.stringify(bytes.toString('latin1'))}`,
  )
}
