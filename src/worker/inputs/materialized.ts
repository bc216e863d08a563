/**
 * Materializes store entries as host paths, for the bind mounts of builds.
 *
 * A file is the store's own file; a directory consists of hard links to the store's files, and is assembled from the
 * directories of idle trees where possible (ADR 49). Builds must see them read-only, since a write would go into the
 * store. The next process does not reuse trees, since a crash may have left them incomplete. A tree is also rebuilt
 * after a day, when its blobs must be re-hashed, and after the store has found corruption.
 */
import { renameSync } from 'node:fs'
import { mkdir, rename, rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode, isDiskFull } from '../../base/errors.ts'
import { LinkedFiles, markOf } from '../../files/duplicate-file-detector.ts'
import { KeySet } from '../../files/key-set.ts'
import { inlineFileWorkers, runJob, type FileWorkers } from '../../files/threads/file-workers.ts'
import type { TreeAttributes } from '../../files/threads/materialize-job.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { wrapDiskFullError } from '../../store/disk.ts'
import { listReachableBlobs } from '../../store/reachable-blobs.ts'
import { DecodedListings } from '../../store/trees/decoded-listings.ts'
import { refOfBytes, type BlobRef } from '../../wire/core/digest.ts'
import { encodeTree, type Entry } from '../../wire/core/tree.ts'
import { WritableCopyPool } from './copy-pool.ts'
import { FilePlacer, notInStoreError } from './file-placer.ts'
import { TreeAssembly } from './tree-assembly.ts'
import { TreeCache, type CachedTree } from './tree-cache.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Limits of the tree cache: entries, directories (each has a record in memory), and bytes that hard links keep on disk. */
const KEPT_ENTRIES_MAX = 2_000_000
const KEPT_DIRECTORIES_MAX = 200_000
const KEPT_BYTES_MAX = 64 * 1024 ** 3
/** Fixed mtime, as in the store, so that a build cannot see when its inputs arrived. */
const FILE_TIME_SECONDS = 1
/** The mtime of files in writable trees, 1980-01-02: zip archives cannot hold an earlier one. */
const WRITABLE_TIME_SECONDS = 315_619_200

/** A file or directory. Symlinks cannot be mounted, so the executor creates them itself. */
type MountableEntry = Exclude<Entry, { kind: 'symlink' }>

type DirEntry = Extract<Entry, { kind: 'dir' }>
/**
 * Kinds of hard-linked tree: `link` is the default, and `object` has the directory modes of a Nix store, and shares no
 * inode with another `object`. A `layer` of an image has ordinary file modes, so it links to copies of the blobs.
 */
type Linked = 'link' | 'object' | 'layer'
/**
 * How a tree is materialized. A `writable` tree links to copies of the blobs that the build's user owns. So does an
 * `owned` one, which has the modes and times of a `layer`.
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

/** The inputs and layers that one job has acquired so far. The next one shares no inode with them. */
export class JobInodes {
  readonly #links = new Map<How, LinkedFiles>()
  readonly #counts = new Map<string, number>()

  /** Each kind of tree links to other files: to the store's, or to copies with its own mode, time and owner. */
  linksOf(how: How): LinkedFiles {
    const links = this.#links.getOrInsertComputed(how, () => new LinkedFiles())
    return links
  }

  /** Returns how often the job has asked for this tree before. */
  countUse(key: string): number {
    const count = this.#counts.get(key) ?? 0
    this.#counts.set(key, count + 1)
    return count
  }
}

export interface MaterializedTrees extends AsyncDisposable {
  /** Materializes an entry. Throws MESH0501 if a blob is not in the store, and MESH0503 if the disk is full. */
  acquire(entry: MountableEntry, how?: Linked, job?: JobInodes): Promise<Materialised>
  /** Like `acquire`, for the object of Nix or Guix with this base name. Equal files of objects are separate files. */
  acquireObject(entry: MountableEntry, name: string): Promise<Materialised>
  /** Like `acquire`, for a layer of the image that a sandbox mounts as its root. */
  acquireLayer(entry: DirEntry, how: Linked, job?: JobInodes): Promise<Materialised>
  /** Whether writable trees are supported, which requires a sandbox that can mount overlays. */
  readonly hasWritable: boolean
  /** Materializes a tree with writable files owned by the build user. Use it only as the lower layer of an overlay. */
  acquireWritable(entry: DirEntry): Promise<Materialised>
  /** Removes the trees that were not used for this time, since their hard links keep evicted blobs on disk. */
  trim(unusedMs?: number): Promise<void>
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
  /** Evicts cached blobs, so that files of this size fit on the disk. */
  readonly makeRoom?: (sizeBytes: number) => Promise<void>
}

interface AssembledTree {
  readonly tree: CachedTree
  /** The keys of the files that it links to. */
  readonly links: KeySet
}

/** A complete tree, or one that is being assembled, which all builds with that input share. */
interface SharedTree {
  readonly key: string
  readonly assembled: Promise<AssembledTree>
  tree?: CachedTree
  useCount: number
}

function attributesByKind(owner: TreeAttributes['owner']): Record<How, TreeAttributes> {
  const link = { timeSeconds: FILE_TIME_SECONDS, directoryMode: 0o755, fileMode: 0o444 }
  const daemon = { uid: process.geteuid?.() ?? 0, gid: process.getegid?.() ?? 0 }
  const layer = { ...link, fileMode: 0o644, owner: daemon }
  return {
    link,
    layer,
    object: { ...link, directoryMode: 0o555, isSeparate: true },
    owned: { ...layer, owner },
    writable: { ...layer, owner, timeSeconds: WRITABLE_TIME_SECONDS },
  }
}

class Trees implements MaterializedTrees {
  readonly hasWritable: boolean
  readonly #clock: Clock
  readonly #store: BlobStore
  readonly #log: Logger
  readonly #workers: FileWorkers
  readonly #listings: DecodedListings
  readonly #makeRoom: TreesDeps['makeRoom']
  readonly #directory: string
  readonly #attributes: Record<How, TreeAttributes>
  readonly #needsOwnedLayers: boolean
  readonly #pool: WritableCopyPool
  readonly #cache: TreeCache
  /** By digest, kind of materialization, the name of a Nix object, and the number of equal inputs before it in its job. */
  readonly #shared = new Map<string, SharedTree>()
  readonly #sharedOf = new WeakMap<CachedTree, SharedTree>()
  #pathCount = 0
  readonly #removing = new SerialQueue()

  constructor(deps: TreesDeps, options: TreesOptions) {
    this.hasWritable = options.writableBy !== undefined
    this.#clock = deps.clock
    this.#store = deps.store
    this.#log = deps.log
    this.#workers = deps.workers ?? inlineFileWorkers()
    this.#listings = deps.listings ?? new DecodedListings(deps.store)
    this.#makeRoom = deps.makeRoom
    this.#directory = options.directory
    this.#attributes = attributesByKind(options.writableBy)
    this.#needsOwnedLayers = options.needsOwnedLayers ?? false
    const remove = (path: string): void => this.#discard(path)
    this.#pool = new WritableCopyPool({
      clock: deps.clock,
      newPath: () => this.#newTemporary(),
      remove,
    })
    this.#cache = new TreeCache(
      { clock: deps.clock, remove, onLost: (tree) => this.#unshare(this.#sharedOf.get(tree)) },
      {
        entryCount: options.entriesMax ?? KEPT_ENTRIES_MAX,
        directoryCount: KEPT_DIRECTORIES_MAX,
        bytes: options.bytesMax ?? KEPT_BYTES_MAX,
      },
    )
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

  async acquire(
    entry: MountableEntry,
    how: Linked = 'link',
    job?: JobInodes,
  ): Promise<Materialised> {
    if (entry.kind === 'dir') return await this.#acquire(entry, how, { job })
    if (job?.linksOf('link').tryAdd(KeySet.of(markOf(entry))) === false)
      return await this.#acquireInTree(entry, 'file', 'link', job)
    const path = await this.#store.pathOf(entry.digest, entry.executable)
    if (path === undefined) throw notInStoreError(entry)
    return { path, release: () => undefined }
  }

  acquireObject(entry: MountableEntry, name: string): Promise<Materialised> {
    return entry.kind === 'dir'
      ? this.#acquire(entry, 'object', { name })
      : this.#acquireInTree(entry, name, 'object')
  }

  /** A single file gets a tree around it where the store's own file may be in another input too. */
  async #acquireInTree(
    entry: Entry,
    name: string,
    how: Linked,
    job?: JobInodes,
  ): Promise<Materialised> {
    const listing = encodeTree([{ name, entry }])
    const ref = refOfBytes(listing)
    if (!(await this.#store.has(ref.digest))) await this.#store.put(listing, ref)
    const tree = await this.#acquire({ kind: 'dir', ...ref }, how, { job })
    return { ...tree, path: join(tree.path, name) }
  }

  acquireLayer(entry: DirEntry, how: Linked, job?: JobInodes): Promise<Materialised> {
    return this.#acquire(entry, this.#needsOwnedLayers ? 'owned' : how, { job })
  }

  acquireWritable(entry: DirEntry): Promise<Materialised> {
    return this.#acquire(entry, 'writable')
  }

  async #acquire(
    entry: DirEntry,
    how: How,
    { name = '', job }: { readonly name?: string; readonly job?: JobInodes | undefined } = {},
  ): Promise<Materialised> {
    const kind = `${entry.digest}.${how}.${name}`
    const key = `${kind}.${job?.countUse(kind) ?? 0}`
    const beside = job?.linksOf(how)
    for (;;) {
      const shared = this.#shared.get(key) ?? this.#share(key, entry, how, beside)
      if (shared.useCount++ === 0 && shared.tree !== undefined) this.#cache.use(shared.tree)
      const { tree, links } = await shared.assembled
      let isReleased = false
      const release = (): void => {
        if (!isReleased && --shared.useCount === 0) this.#cache.release(tree)
        isReleased = true
      }
      if (this.#cache.isValid(tree) && beside?.tryAdd(links) !== false)
        return { path: tree.root.path, release }
      // The tree is too old, may link to a damaged blob, or shares a file with another input. Builds that have it keep
      // it. Otherwise the next assembly takes a valid one, and replaces only the shared files.
      this.#unshare(shared)
      release()
    }
  }

  #share(key: string, entry: DirEntry, how: How, beside: LinkedFiles | undefined): SharedTree {
    const assembled = this.#assemble(entry, this.#attributes[how], { mayReuse: true, beside }).then(
      ({ tree, links }) => {
        shared.tree = tree
        this.#sharedOf.set(tree, shared)
        this.#cache.use(tree)
        return { tree, links }
      },
      (error: unknown) => {
        this.#unshare(shared)
        throw wrapDiskFullError(error, this.#directory)
      },
    )
    const shared: SharedTree = { key, assembled, useCount: 0 }
    this.#shared.set(key, shared)
    return shared
  }

  #unshare(shared: SharedTree | undefined): void {
    if (shared !== undefined && this.#shared.get(shared.key) === shared)
      this.#shared.delete(shared.key)
  }

  /** If idle trees may have caused a failure, or cached data has filled the disk, tries once more without them. */
  async #assemble(
    entry: DirEntry,
    attributes: TreeAttributes,
    { mayReuse, beside }: { readonly mayReuse: boolean; readonly beside: LinkedFiles | undefined },
  ): Promise<AssembledTree> {
    const newPath = ({ digest }: BlobRef): string =>
      join(this.#directory, 'tree', `${digest}.${++this.#pathCount}`)
    const placer = new FilePlacer(
      { store: this.#store, workers: this.#workers, pool: this.#pool },
      attributes,
    )
    const assembly = new TreeAssembly(
      { cache: this.#cache, listings: this.#listings, placer, newPath },
      { attributes, nowMs: this.#clock.nowMs(), mayReuse, beside },
    )
    const path = newPath(entry)
    try {
      return { tree: await assembly.run(entry, path), links: assembly.links }
    } catch (error) {
      await runJob(this.#workers, 'remove-tree', path)
      if (mayReuse && isDiskFull(error))
        await this.#giveWayTo(entry, attributes, assembly.duplicateBytes)
      else if (!assembly.hasReused) throw error
      this.#log.debug({ err: error, path }, 'tree is assembled again')
      return this.#assemble(entry, attributes, { mayReuse: false, beside })
    }
  }

  async #giveWayTo(
    entry: DirEntry,
    { owner, isSeparate = false }: TreeAttributes,
    duplicateBytes: number,
  ): Promise<void> {
    await this.trim()
    const hasCopies = owner !== undefined || isSeparate
    const copied = hasCopies ? await listReachableBlobs(this.#store, [entry]) : []
    await this.#makeRoom?.(copied.reduce((sum, { size }) => sum + size, duplicateBytes))
  }

  #newTemporary(): string {
    return join(this.#directory, 'tmp', String(++this.#pathCount))
  }

  trim(unusedMs = 0): Promise<void> {
    this.#cache.evictIdle(unusedMs)
    this.#pool.trim(unusedMs)
    return this.#removing.settled()
  }

  distrust(): void {
    this.#cache.generation++
    void this.trim()
  }

  /** Renames the directory first, so that no running job adds to it. */
  #discard(path: string): void {
    const temporary = this.#newTemporary()
    try {
      renameSync(path, temporary)
      this.#remove(temporary)
    } catch {
      // The directory is read-only or gone, or the disk is full.
      this.#remove(path)
    }
  }

  /** Queues a removal. Removals run one at a time, so that they never occupy all threads. */
  #remove(path: string): void {
    this.#removing
      .run(() => runJob(this.#workers, 'remove-tree', path))
      .catch((error: unknown) => this.#log.warn({ err: error, path }, 'old tree not removed'))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.allSettled(this.#shared.values().map(({ assembled }) => assembled))
    await this.#removing.settled()
  }
}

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
