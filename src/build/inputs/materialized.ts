/**
 * Materializes store entries as host paths, for the bind mounts of builds.
 *
 * A file is the store's own file; a directory is built once from hard links to the store's files, and cached until
 * space is needed. Builds must see them read-only, since a write would go into the store. The next process does not
 * reuse trees, since a crash may have left them incomplete. A tree is also rebuilt after a day, when its blobs must be
 * re-hashed, and after the store has found corruption.
 */
import { chmodSync, mkdirSync, renameSync, utimesSync } from 'node:fs'
import { mkdir, rename, rmdir } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { mapLimited, nextTurn } from '../../io/async/map-limited.ts'
import { inlineFileWorkers, runJob, type FileWorkers } from '../../files/threads/file-workers.ts'
import type {
  FileEntry,
  DirectoryToMaterialize,
  MaterializeResult,
  MaterializeInput,
  MaterializeSource,
} from '../../files/threads/materialize-job.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { wrapDiskFullError } from '../../store/disk.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { cidOf, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { decodeTree, entryIn, TREE_DEPTH_MAX, type Entry } from '../../wire/core/tree.ts'
import { WritableCopyPool } from './copy-pool.ts'
import { dominantSubtreesOf, isDominantSubtree, type Subtree } from './tree-cores.ts'
import {
  applyPatchRemovals,
  patchTouchesDirectory,
  changedFilesOf,
  sizeOfPatch,
  diffTrees,
  type Patch,
} from './tree-patch.ts'
import { DuplicateFileTracker } from './duplicate-files.ts'
import { DecodedListings } from '../../store/trees/decoded-listings.ts'

/** Limits of the tree cache: total entries, and total bytes that their hard links keep on disk. */
const KEPT_ENTRIES_MAX = 2_000_000
const KEPT_BYTES_MAX = 64 * 1024 ** 3
/** Maximum age at which a cached tree is reused. Its files were last hashed up to a day before its creation. */
const TREE_BELIEVED_MS = 24 * 60 * 60_000
/** Number of path lookups (about 1 ms) before yielding to the event loop. */
const PATHS_PER_TURN = 256
/** Batch limits of one worker thread job: number of directories, and bytes of their listings. */
const DIRECTORIES_PER_JOB = 32
const LISTING_BYTES_PER_JOB = 128 * 1024
/** Listings up to this size (about 100 names) are linked on the main thread, which is cheaper than messaging. */
const LINKED_HERE_BYTES_MAX = 8 * 1024
/** Maximum bytes of a writable tree's files to copy on the main thread. */
const COPIED_HERE_BYTES_MAX = 256 * 1024
/** Cost of linking a directory, in hashed bytes per byte of its listing: one 70-byte entry costs as much as 8 KiB. */
const BYTES_PER_LISTING_BYTE = 128
/** Concurrent thread jobs per tree: enough to keep each thread busy while one job waits for paths. */
const JOBS_AT_ONCE = 4
/** Number of most recent unused trees that are considered for reuse by a new tree. */
const DONORS_MAX = 8
/** Maximum number of trees kept for patching into similar trees, and of entries in each. */
const PATCHABLE_MAX = 256
const PATCHABLE_ENTRIES_MAX = 5_000
/** Maximum changes in a patch. At this size a patch blocks the main thread for about 10 ms. */
const CHANGES_MAX = 512
/** Fixed mtime, as in the store, so that a build cannot see when its inputs arrived. */
const FILE_TIME_SECONDS = 1
/** The mtime of files in writable trees, 1980-01-02: zip archives cannot hold an earlier one. */
const WRITABLE_TIME_SECONDS = 315_619_200

/** A file or directory. Symlinks cannot be mounted, so the executor creates them itself. */
type MountableEntry = Exclude<Entry, { kind: 'symlink' }>

type DirEntry = Extract<Entry, { kind: 'dir' }>
/**
 * Kinds of hard-linked tree: `link` is the default, `object` has the directory modes of a Nix store, and `layer` is
 * seldom needed twice, so it may be patched into a similar tree.
 */
type Linked = 'link' | 'object' | 'layer'
/**
 * How a tree is materialized. A `writable` tree links to copies of the blobs that the build's user owns, and may be patched
 * into a similar tree. So does an `owned` one, which has the modes and times of a `layer`.
 */
type How = Linked | 'writable' | 'owned'

interface TreesOptions {
  readonly directory: string
  readonly entriesMax?: number
  readonly bytesMax?: number
  /** The user that builds run as, who owns writable trees. Set only if the sandbox can mount overlays. */
  readonly writableBy?: { readonly uid: number; readonly gid: number } | undefined
  /** Whether that user must also own the layers of images. */
  readonly needsOwnedLayers?: boolean | undefined
}

interface Materialised {
  /** A read-only file, or a directory of hard links: only to be mounted read-only. */
  readonly path: string
  /** Allows the path to be removed. Idempotent. */
  release(): void
}

export interface MaterializedTrees extends AsyncDisposable {
  /** Materializes an entry. Throws MESH0501 if a blob is not in the store, and MESH0503 if the disk is full. */
  acquire(entry: MountableEntry, how?: Linked): Promise<Materialised>
  /** Like `acquire`, for a layer of the image that a sandbox mounts as its root. */
  acquireLayer(entry: DirEntry, how: Linked): Promise<Materialised>
  /** Whether writable trees are supported, which requires a sandbox that can mount overlays. */
  readonly hasWritable: boolean
  /** Materializes a tree with writable files owned by the build user. Use it only as the lower layer of an overlay. */
  acquireWritable(entry: DirEntry): Promise<Materialised>
  /** Removes all unused trees, whose hard links keep evicted blobs on disk. */
  trim(): Promise<void>
  /** Invalidates all cached trees. Call when the store finds a corrupt blob, which they may link to. */
  distrust(): void
}

/** Opens the tree cache in `directory` and empties it. Hard links require it to be on the store's file system. */
export async function openMaterializedTrees(
  deps: TreesDeps,
  options: TreesOptions,
): Promise<MaterializedTrees> {
  const trees = new Trees(deps, options)
  await trees.clear()
  return trees
}

interface TreesDeps {
  readonly clock: Clock
  readonly store: BlobStore
  readonly log: Logger
  readonly workers?: FileWorkers
  /** The cache of the fetcher, which has just read the listings of a new tree. */
  readonly listings?: DecodedListings
}

interface KeptTree {
  readonly path: string
  readonly madeAtMs: number
  readonly entryCount: number
  readonly bytes: number
  /** Large subdirectories that a new tree may take over (tree-cores.ts). Empty unless the tree is writable. */
  readonly cores: readonly Subtree[]
  useCount: number
}

/** A tree removed from the cache, and its large subdirectory that is moved into a new tree. */
interface Donor {
  readonly tree: KeptTree
  readonly core: Subtree
}

interface Patchable {
  readonly how: How
  readonly entry: DirEntry
  readonly tree: KeptTree
  readonly equal: DuplicateFileTracker
}

class Trees implements MaterializedTrees {
  readonly #clock: Clock
  readonly #store: BlobStore
  readonly #log: Logger
  readonly #workers: FileWorkers
  readonly #directory: string
  readonly #entriesMax: number
  readonly #bytesMax: number
  readonly #writableBy: TreesOptions['writableBy']
  readonly #needsOwnedLayers: boolean
  readonly #pool: WritableCopyPool
  /** Cached trees by digest and kind of materialization, least recently used first. */
  readonly #kept = new Map<string, KeptTree>()
  /** Cached trees with a large subdirectory that a new tree could reuse, oldest first. */
  readonly #withCores = new Map<string, KeptTree>()
  /** Trees that only one build has used, in the order of their release. */
  readonly #patchable = new BoundedMap<string, Patchable>(PATCHABLE_MAX)
  readonly #listings: DecodedListings
  readonly #making = new Map<string, Promise<KeptTree>>()
  #entryCount = 0
  #bytes = 0
  #temporaries = 0
  #distrustCount = 0
  #removing: Promise<void> = Promise.resolve()

  constructor(deps: TreesDeps, options: TreesOptions) {
    this.#writableBy = options.writableBy
    this.#needsOwnedLayers = options.needsOwnedLayers ?? false
    this.#pool = new WritableCopyPool({
      clock: deps.clock,
      newPath: () => this.#newTemporary(),
      remove: (path) => this.#discard(path),
    })
    this.#clock = deps.clock
    this.#store = deps.store
    this.#listings = deps.listings ?? new DecodedListings(deps.store)
    this.#log = deps.log
    this.#workers = deps.workers ?? inlineFileWorkers()
    this.#directory = options.directory
    this.#entriesMax = options.entriesMax ?? KEPT_ENTRIES_MAX
    this.#bytesMax = options.bytesMax ?? KEPT_BYTES_MAX
  }

  async clear(): Promise<void> {
    await mkdir(this.#directory, { recursive: true, mode: 0o755 })
    // Remove the previous process's trees in the background: they may have a million links.
    const stale = join(this.#directory, 'stale')
    if (!(await isGone(stale))) await runJob(this.#workers, 'remove-tree', stale)
    const left: string[] = []
    for (const name of ['tree', 'tmp'])
      if (!(await isGone(join(this.#directory, name)))) left.push(name)
    if (left.length > 0) await mkdir(stale)
    for (const name of left) await rename(join(this.#directory, name), join(stale, name))
    for (const name of ['tree', 'tmp']) await mkdir(join(this.#directory, name))
    if (left.length > 0) this.#remove(stale)
  }

  async acquire(entry: MountableEntry, how: Linked = 'link'): Promise<Materialised> {
    if (entry.kind === 'file') {
      const path = await this.#store.pathOf(entry.digest, entry.executable)
      if (path === undefined) throw missing(entry)
      return { path, release: () => undefined }
    }
    return await this.#acquire(entry, how)
  }

  acquireLayer(entry: DirEntry, how: Linked): Promise<Materialised> {
    return this.#acquire(entry, this.#needsOwnedLayers ? 'owned' : how)
  }

  get hasWritable(): boolean {
    return this.#writableBy !== undefined
  }

  acquireWritable(entry: DirEntry): Promise<Materialised> {
    return this.#acquire(entry, 'writable')
  }

  async #acquire(entry: DirEntry, how: How): Promise<Materialised> {
    const key = keyOf(entry, how)
    let tree = this.#kept.get(key)
    if (tree !== undefined && this.#clock.nowMs() - tree.madeAtMs >= TREE_BELIEVED_MS) {
      this.#forget(key, tree)
      tree = undefined
    }
    // Never patch a reused tree, such as a toolchain, into another tree: it will probably be needed again.
    this.#patchable.delete(key)
    // Loop, because the new tree may be evicted before this call resumes.
    while (tree === undefined || this.#kept.get(key) !== tree) tree = await this.#make(entry, how)
    tree.useCount++
    this.#kept.delete(key)
    this.#kept.set(key, tree)
    let isReleased = false
    return {
      path: tree.path,
      release: () => {
        if (isReleased) return
        isReleased = true
        tree.useCount--
        const layer = this.#patchable.get(key)
        if (layer !== undefined) this.#patchable.setNewest(key, layer)
        if (this.#kept.get(key) !== tree) this.#removeUnused(tree)
        this.#evict()
      },
    }
  }

  async #make(entry: DirEntry, how: How): Promise<KeptTree> {
    const key = keyOf(entry, how)
    const existing = this.#making.get(key)
    if (existing !== undefined) return existing
    const making = this.#makeTree(entry, how).finally(() => this.#making.delete(key))
    this.#making.set(key, making)
    return making
  }

  async #makeTree(entry: DirEntry, how: How): Promise<KeptTree> {
    const key = keyOf(entry, how)
    const temporary = this.#newTemporary()
    // Use a unique path, because an invalidated tree with the same key may still be in use.
    const path = join(this.#directory, 'tree', `${key}.${this.#temporaries}`)
    const nowMs = this.#clock.nowMs()
    const distrustCount = this.#distrustCount
    let donor: Donor | undefined
    try {
      const mayPatch = how !== 'link' && how !== 'object'
      const patched = mayPatch ? await this.#patch(entry, how) : undefined
      if (how === 'writable' && patched === undefined) donor = await this.#takeDonor(entry)
      const { equal, ...laid } = patched ?? (await this.#lay(entry, temporary, how, donor))
      moveTree(patched?.path ?? temporary, path)
      const tree = {
        ...laid,
        path,
        madeAtMs: (patched ?? donor?.tree)?.madeAtMs ?? nowMs,
        useCount: 0,
      }
      // A tree that took over another tree's subdirectory cannot be patched: those files were not checked for duplicates.
      if (
        mayPatch &&
        donor === undefined &&
        equal.isExact &&
        tree.entryCount <= PATCHABLE_ENTRIES_MAX
      )
        this.#patchable.setNewest(key, { how, entry, tree, equal })
      this.#entryCount += tree.entryCount
      this.#bytes += tree.bytes
      this.#kept.set(key, tree)
      if (tree.cores.length > 0) this.#withCores.set(key, tree)
      // A blob was found damaged while the tree was made, and the tree may have a link to it.
      if (this.#distrustCount !== distrustCount) this.#forget(key, tree)
      return tree
    } catch (error) {
      await runJob(this.#workers, 'remove-tree', temporary)
      throw wrapDiskFullError(error, this.#directory)
    } finally {
      if (donor !== undefined) this.#discard(donor.tree.path)
    }
  }

  /** Patches an unused tree into `entry`; undefined if a new tree is cheaper or necessary. */
  async #patch(entry: DirEntry, how: How): Promise<(KeptTree & LaidTree) | undefined> {
    for (const { key, layer, patch } of await this.#patchesTo(entry, how)) {
      const { tree, equal } = layer
      // Another build may have taken the layer during the comparison.
      if (this.#patchable.get(key) !== layer || tree.useCount > 0) continue
      this.#unlist(key, tree)
      const [removed, added] = [changedFilesOf(patch.removed), changedFilesOf(patch.added)]
      let isPatched = false
      try {
        equal.remove(removed)
        await this.#layBatch(applyPatchRemovals(tree.path, patch), how, {
          equal,
          isBesideCore: false,
        })
        isPatched = equal.isExact
      } catch (error) {
        this.#log.debug({ err: error, path: tree.path }, 'tree was not patched')
      }
      if (!isPatched) {
        this.#remove(tree.path)
        return undefined
      }
      const entryCount = tree.entryCount + patch.added.length - patch.removed.length
      const cores = tree.cores.filter(({ path }) => !patchTouchesDirectory(patch, path))
      return {
        ...tree,
        equal,
        cores,
        entryCount,
        bytes: tree.bytes + bytesOf(added) - bytesOf(removed),
      }
    }
    return undefined
  }

  /** Returns the patches that would turn unused trees into `entry`, smallest first. */
  async #patchesTo(
    entry: DirEntry,
    how: How,
  ): Promise<{ key: string; layer: Patchable; patch: Patch }[]> {
    const sinceMs = this.#clock.nowMs() - TREE_BELIEVED_MS
    const unused = [...this.#patchable].filter(
      ([, { how: its, tree }]) => its === how && tree.useCount === 0 && tree.madeAtMs > sinceMs,
    )
    const found = []
    for (const [key, layer] of unused.slice(-DONORS_MAX)) {
      const patch = await diffTrees(
        this.#listings,
        layer.entry,
        entry,
        Math.min(CHANGES_MAX, layer.tree.entryCount),
      )
      if (patch !== undefined) found.push({ key, layer, patch })
    }
    return found.toSorted((a, b) => sizeOfPatch(a.patch) - sizeOfPatch(b.patch))
  }

  /** Takes an unused tree that shares a large subdirectory with `entry`, at the same path. The caller discards it. */
  async #takeDonor(entry: DirEntry): Promise<Donor | undefined> {
    const sinceMs = this.#clock.nowMs() - TREE_BELIEVED_MS
    const unused = [...this.#withCores]
      .filter(([, { useCount, madeAtMs }]) => useCount === 0 && madeAtMs > sinceMs)
      .slice(-DONORS_MAX)
    const digests = new Map<string, Digest | undefined>([['.', entry.digest]])
    const digestAt = async (path: string): Promise<Digest | undefined> => {
      if (digests.has(path)) return digests.get(path)
      const parent = await digestAt(dirname(path))
      const listing = parent && (await this.#listings.read(parent))
      const found = listing && entryIn(listing, basename(path))
      digests.set(path, found?.kind === 'dir' ? found.digest : undefined)
      return digests.get(path)
    }
    for (const [key, tree] of unused.toReversed())
      for (const core of tree.cores) {
        const isEqual = (await digestAt(core.path)) === core.digest
        if (!isEqual || tree.useCount > 0 || this.#kept.get(key) !== tree) continue
        this.#unlist(key, tree)
        return { tree, core }
      }
    return undefined
  }

  /** Materializes a directory breadth-first. On failure the caller cleans up. */
  async #lay(ref: BlobRef, path: string, how: How, donor?: Donor): Promise<LaidTree> {
    mkdirSync(path, { mode: 0o700 })
    const sum = { entryCount: donor?.core.entryCount ?? 0, bytes: donor?.core.bytes ?? 0 }
    const subtrees: Subtree[] = []
    const equal = new DuplicateFileTracker()
    const corePath = donor && join(path, donor.core.path)
    let level: MaterializeResult['below'] = [{ path, ref }]
    for (let depth = 0; level.length > 0; depth++) {
      if (depth >= TREE_DEPTH_MAX)
        throw new MeshError('MESH0210', `${path} lies deeper than ${TREE_DEPTH_MAX} directories`)
      const made = await mapLimited(inBatches(level), JOBS_AT_ONCE, async (batch) =>
        this.#layBatch(await this.#withListings(batch), how, {
          equal,
          isBesideCore: donor !== undefined,
        }),
      )
      for (const [at, counts] of made.flatMap((batch) => batch.counts).entries()) {
        sum.entryCount += counts.entryCount
        sum.bytes += counts.bytes
        const directory = level[at]
        if (how !== 'writable' || directory === undefined) continue
        const below = directory.path.slice(path.length + 1) || '.'
        subtrees.push({ ...counts, path: below, digest: directory.ref.digest })
      }
      level = made.flatMap(({ below }) => below).filter((below) => below.path !== corePath)
    }
    if (donor === undefined || corePath === undefined)
      return { ...sum, equal, cores: dominantSubtreesOf(subtrees) }
    renameSync(join(donor.tree.path, donor.core.path), corePath)
    utimesSync(dirname(corePath), WRITABLE_TIME_SECONDS, WRITABLE_TIME_SECONDS)
    const moved = donor.tree.cores.slice(donor.tree.cores.indexOf(donor.core))
    return { ...sum, equal, cores: moved.filter((core) => isDominantSubtree(sum, core)) }
  }

  async #withListings(batch: MaterializeResult['below']): Promise<DirectoryToMaterialize[]> {
    const directories: DirectoryToMaterialize[] = []
    for (const { path, ref } of batch) {
      const tree = await this.#store.read(ref.digest, OBJECT_BYTES_MAX)
      if (tree === undefined) throw missing(ref)
      directories.push({ path, tree })
    }
    return directories
  }

  async #layBatch(
    directories: readonly DirectoryToMaterialize[],
    how: How,
    {
      equal,
      isBesideCore,
    }: { readonly equal: DuplicateFileTracker; readonly isBesideCore: boolean },
  ): Promise<MaterializeResult> {
    const isLinked = how !== 'writable' && how !== 'owned'
    const owner = isLinked ? undefined : this.#writableBy
    const input: MaterializeInput = {
      directories,
      timeSeconds: how === 'writable' ? WRITABLE_TIME_SECONDS : FILE_TIME_SECONDS,
      directoryMode: how === 'object' ? 0o555 : undefined,
      writable: owner && {
        ...owner,
        pool: this.#pool.open({ isBesideCore }),
        isReadOnly: how === 'owned',
      },
    }
    const listingBytes = directories.reduce((sum, { tree }) => sum + tree.byteLength, 0)
    const isFew =
      listingBytes <= LINKED_HERE_BYTES_MAX &&
      (isLinked || fileBytesOf(directories) <= COPIED_HERE_BYTES_MAX)
    const workers = isFew ? inlineFileWorkers() : this.#workers
    const workBytes = isLinked ? listingBytes * BYTES_PER_LISTING_BYTE : undefined
    const job = workers.start('lay-directories', input, workBytes)
    try {
      let step = await job.next()
      while (step.kind === 'part')
        step = await job.next(await this.#sourcesOf(step.part.files, equal))
      this.#pool.added(step.result.pooled)
      return step.result
    } catch (error) {
      // ENOENT means that a blob was evicted twice between its lookup and its use.
      throw hasCode(error, 'ENOENT') ? new MeshError('MESH0501', messageOf(error)) : error
    } finally {
      await job.stop()
    }
  }

  async #sourcesOf(
    files: readonly FileEntry[],
    equal: DuplicateFileTracker,
  ): Promise<MaterializeSource[]> {
    const sources: MaterializeSource[] = []
    for (const [at, file] of files.entries()) {
      if (at % PATHS_PER_TURN === PATHS_PER_TURN - 1) await nextTurn()
      sources.push({ path: await this.#pathOf(file), isCopied: equal.needsCopy(file) })
    }
    return sources
  }

  async #pathOf(file: FileEntry): Promise<string> {
    const path = await this.#store.pathOf(file.digest, file.executable)
    if (path === undefined) throw missing(file)
    return path
  }

  #newTemporary(): string {
    return join(this.#directory, 'tmp', String(++this.#temporaries))
  }

  trim(): Promise<void> {
    this.#evict({ entries: 0, bytes: 0 })
    this.#pool.clear()
    return this.#removing
  }

  /** Evicts unused trees, least recently used first, until the cache is within `max`. */
  #evict(max = { entries: this.#entriesMax, bytes: this.#bytesMax }): void {
    for (const [key, tree] of this.#kept) {
      if (this.#entryCount <= max.entries && this.#bytes <= max.bytes) return
      if (tree.useCount === 0) this.#forget(key, tree)
    }
  }

  distrust(): void {
    this.#distrustCount++
    this.#pool.clear()
    for (const [key, tree] of this.#kept) this.#forget(key, tree)
  }

  /** Drops a tree from the cache. It stays on disk while builds use it. */
  #forget(key: string, tree: KeptTree): void {
    this.#unlist(key, tree)
    this.#removeUnused(tree)
  }

  #unlist(key: string, tree: KeptTree): void {
    this.#kept.delete(key)
    this.#withCores.delete(key)
    this.#patchable.delete(key)
    this.#entryCount -= tree.entryCount
    this.#bytes -= tree.bytes
  }

  #removeUnused(tree: KeptTree): void {
    if (tree.useCount === 0) this.#discard(tree.path)
  }

  #discard(path: string): void {
    const temporary = this.#newTemporary()
    moveTree(path, temporary)
    this.#remove(temporary)
  }

  /** Queues a removal. Removals run one at a time, so that they never occupy all threads. */
  #remove(path: string): void {
    this.#removing = this.#removing
      .then(() => runJob(this.#workers, 'remove-tree', path))
      .catch((error: unknown) => this.#log.warn({ err: error, path }, 'old tree not removed'))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.allSettled(this.#making.values())
    await this.#removing
  }
}

const keyOf = ({ digest }: DirEntry, how: How): string =>
  how === 'link' || how === 'layer' ? digest : `${digest}.${how}`

/** Only root can move a read-only directory to another parent, since that changes its `..`. */
function moveTree(from: string, to: string): void {
  try {
    renameSync(from, to)
  } catch (error) {
    if (!hasCode(error, 'EACCES')) throw error
    chmodSync(from, 0o755)
    renameSync(from, to)
    chmodSync(to, 0o555)
  }
}

type LaidTree = Pick<KeptTree, 'entryCount' | 'bytes' | 'cores'> & {
  readonly equal: DuplicateFileTracker
}

const bytesOf = (files: readonly FileEntry[]): number =>
  files.reduce((sum, { size }) => sum + size, 0)

const fileBytesOf = (directories: readonly DirectoryToMaterialize[]): number =>
  bytesOf(directories.flatMap(({ tree }) => changedFilesOf(decodeTree(tree))))

/** Removes `path` if it is an empty directory. Returns false if it still exists. */
async function isGone(path: string): Promise<boolean> {
  try {
    await rmdir(path)
    return true
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return true
    if (hasCode(error, 'ENOTEMPTY', 'EEXIST')) return false
    throw error
  }
}

function inBatches(directories: MaterializeResult['below']): MaterializeResult['below'][] {
  const batches: MaterializeResult['below'][number][][] = []
  let batch: MaterializeResult['below'][number][] = []
  let listingBytes = 0
  for (const directory of directories) {
    if (batch.length >= DIRECTORIES_PER_JOB || listingBytes >= LISTING_BYTES_PER_JOB) {
      batches.push(batch)
      batch = []
      listingBytes = 0
    }
    batch.push(directory)
    listingBytes += directory.ref.size
  }
  if (batch.length > 0) batches.push(batch)
  return batches
}

function missing(ref: BlobRef): MeshError {
  return new MeshError(
    'MESH0501',
    `${cidOf(ref.digest)} (${ref.size} bytes) is not in the store of this node`,
    {
      where: cidOf(ref.digest),
    },
  )
}
