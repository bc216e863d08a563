/**
 * Assembles one tree on disk (ADR 49). Each directory, from the root down, is an equal idle one that is moved here, or a
 * similar idle one that is moved here and changed, or else a new one.
 */
import { mkdirSync, unlinkSync } from 'node:fs'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { MeshError } from '../../base/errors.ts'
import {
  DuplicateFileDetector,
  NO_MARK,
  type LinkedFiles,
} from '../../files/duplicate-file-detector.ts'
import type { KeySet } from '../../files/key-set.ts'
import type { TreeAttributes } from '../../files/threads/materialize-job.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import type { DecodedListings } from '../../store/trees/decoded-listings.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { TREE_DEPTH_MAX, type Tree } from '../../wire/core/tree.ts'
import {
  diffDirectory,
  emptyDiff,
  keepsEnough,
  type DiffDeps,
  type DirectoryDiff,
} from './directory-diff.ts'
import {
  addTotals,
  DiskDirectory,
  LARGE_DIRECTORY_ENTRIES_MIN,
  makeWritable,
  MOVED_ENTRIES_MIN,
  pathAt,
  type Location,
} from './disk-directory.ts'
import { notInStoreError, type FilePlacer } from './file-placer.ts'
import type { CachedTree, TreeCache } from './tree-cache.ts'

/** Number of file operations (a few milliseconds) between yields to the event loop. */
const STEPS_PER_TURN = 128
/** Decoding and placing this many entries of a listing counts as one file operation. */
const ENTRIES_PER_STEP = 4
/** A large candidate of which this share stays ends the search. */
const GOOD_SHARE = 0.98
/** Maximum number of directories in one tree. A few listings that name each other many times can describe billions. */
const TREE_DIRECTORIES_MAX = 1_000_000

interface TreeAssemblyDeps {
  readonly cache: TreeCache
  readonly listings: DecodedListings
  readonly placer: FilePlacer
  readonly newPath: (ref: BlobRef) => string
}

interface TreeAssemblyOptions {
  readonly attributes: TreeAttributes
  readonly nowMs: number
  readonly mayReuse: boolean
  /** The files that the job's other inputs link to, and that this tree must therefore copy. */
  readonly beside: LinkedFiles | undefined
}

export class TreeAssembly {
  /** Whether a directory of another tree was taken, or an attempt at that failed. */
  hasReused = false
  /** The size of the duplicates that were found so far. */
  duplicateBytes = 0
  readonly #deps: TreeAssemblyDeps
  readonly #attributes: TreeAttributes
  readonly #mayReuse: boolean
  readonly #generation: number
  readonly #duplicates: DuplicateFileDetector
  #root: DiskDirectory | undefined
  #sinceMs: number
  #createdCount = 0
  #stepCount = 0

  constructor(
    deps: TreeAssemblyDeps,
    { attributes, nowMs, mayReuse, beside }: TreeAssemblyOptions,
  ) {
    this.#duplicates = new DuplicateFileDetector(beside)
    this.#deps = deps
    this.#attributes = attributes
    this.#mayReuse = mayReuse
    this.#sinceMs = nowMs
    this.#generation = deps.cache.generation
  }

  /** The keys of the files that the tree links to. */
  get links(): KeySet {
    return this.#duplicates.links
  }

  /** On failure the caller removes `path`. */
  async run(ref: BlobRef, path: string): Promise<CachedTree> {
    const { cache, placer } = this.#deps
    try {
      const root = await this.#place(ref, { parent: undefined, name: path }, 0)
      await placer.finish()
      return this.#treeOf(root)
    } catch (error) {
      await placer.settle()
      if (this.#root !== undefined) cache.forget(this.#root)
      throw error
    }
  }

  async #place(ref: BlobRef, to: Location, depth: number): Promise<DiskDirectory> {
    await this.#step()
    const equal = this.#mayReuse && this.#deps.cache.findEqual(ref.digest, this.#attributes)
    if (equal && this.#take(equal, to)) {
      await this.#separateDuplicates(equal)
      return equal
    }
    if (depth >= TREE_DEPTH_MAX) throw tooDeepError(pathAt(to))
    const listing = await this.#read(ref)
    let diff = this.#mayReuse ? await this.#takeSimilar(ref, listing, to) : undefined
    if (diff === undefined) diff = emptyDiff(this.#create(ref, listing, to), ref, listing)
    else {
      await this.#removeUnwanted(diff)
      await this.#separateDuplicates(diff.directory)
    }
    await this.#addMissing(diff, depth)
    return diff.directory
  }

  #create(ref: BlobRef, listing: Tree, to: Location): DiskDirectory {
    mkdirSync(pathAt(to), 0o700)
    const directory = new DiskDirectory(ref)
    directory.marks = listing.map(() => NO_MARK)
    directory.attach(to)
    this.#root ??= directory
    return directory
  }

  #take(directory: DiskDirectory, to: Location): boolean {
    const { cache } = this.#deps
    const donor = cache.donorOf(directory)
    if (donor === undefined) return false
    this.hasReused = true
    cache.take(donor, directory, to)
    this.#root ??= directory
    this.#sinceMs = Math.min(this.#sinceMs, donor.sinceMs)
    return true
  }

  /** Takes the idle directory that needs the fewest changes, and returns those. */
  async #takeSimilar(
    ref: BlobRef,
    listing: Tree,
    to: Location,
  ): Promise<DirectoryDiff | undefined> {
    const { cache } = this.#deps
    const candidates = cache.findSimilar(ref.digest, listing, this.#attributes)
    if (to.parent === undefined) candidates.push(...cache.recentRoots(this.#attributes))
    if (candidates.length === 0) return undefined
    const deps = this.#diffDeps(ref, listing)
    const found = []
    for (const candidate of new Set(candidates)) {
      const { entryCount } = candidate
      const donor = cache.donorOf(candidate)
      const diff = donor && (await diffDirectory(deps, candidate, ref))
      if (diff === undefined || !keepsEnough(diff)) continue
      found.push({ diff, donor, entryCount, gain: diff.keptCount - (entryCount - diff.keptCount) })
      if (entryCount >= LARGE_DIRECTORY_ENTRIES_MIN && diff.keptCount >= entryCount * GOOD_SHARE)
        break
    }
    for (const { diff, donor, entryCount } of found.toSorted((a, b) => b.gain - a.gain)) {
      // During the comparison, another assembly may have taken the directory or a part of it.
      const { directory } = diff
      const isUnchanged = cache.donorOf(directory) === donor && directory.entryCount === entryCount
      if (isUnchanged && this.#take(directory, to)) return diff
    }
    return undefined
  }

  /** The comparisons with all candidates decode each listing once, also one that is too long for the shared cache. */
  #diffDeps(ref: BlobRef, listing: Tree): DiffDeps {
    const { cache, listings } = this.#deps
    const decoded = new Map<Digest, Tree | undefined>([[ref.digest, listing]])
    return {
      isAvailable: (digest) => cache.findEqual(digest, this.#attributes) !== undefined,
      read: async (digest) => {
        if (!decoded.has(digest)) {
          await this.#step()
          decoded.set(digest, await listings.read(digest))
        }
        return decoded.get(digest)
      },
    }
  }

  /** Runs before anything is added, so that a directory that has only changed its path is found in the cache. */
  async #removeUnwanted(diff: DirectoryDiff): Promise<void> {
    const { directory, wanted, origins } = diff
    const { path, marks } = directory
    this.#deps.cache.markIncomplete(directory)
    directory.digest = wanted.digest
    directory.size = wanted.size
    directory.marks = origins.map((origin) => (origin < 0 ? NO_MARK : (marks[origin] ?? NO_MARK)))
    makeWritable(path, this.#attributes)
    for (const name of diff.removed) {
      const child = directory.children?.get(name)
      if (child === undefined) unlinkSync(`${path}/${name}`)
      else await this.#removeDirectory(child)
      await this.#step()
    }
    for (const below of diff.changed) await this.#removeUnwanted(below)
  }

  async #removeDirectory(directory: DiskDirectory): Promise<void> {
    const { cache, newPath } = this.#deps
    if (directory.entryCount >= MOVED_ENTRIES_MIN) {
      directory.move({ parent: undefined, name: newPath(directory) }, this.#attributes)
      cache.keep(this.#treeOf(directory))
      return
    }
    const { path } = directory
    cache.forget(directory)
    directory.attach({ parent: undefined, name: path })
    this.#stepCount += directory.entryCount
    await removeTree(path)
  }

  /** Registers the files of a taken directory, and replaces those that share an inode with another file of the job. */
  async #separateDuplicates(taken: DiskDirectory): Promise<void> {
    const { placer } = this.#deps
    for (const [directory, indexes] of this.#duplicates.addPlaced(taken.all())) {
      const listing = await this.#read(directory)
      const { path } = directory
      makeWritable(path, this.#attributes)
      placer.addDirectory(path)
      for (const at of indexes) {
        const { name, entry } = listing[at] ?? {}
        if (entry?.kind !== 'file') throw new Error(`entry ${at} of ${path} is not a file`)
        unlinkSync(`${path}/${name}`)
        directory.marks[at] = NO_MARK
        this.duplicateBytes += entry.size
        await placer.add({ to: `${path}/${name}`, entry, isCopied: true })
        await this.#step()
      }
    }
  }

  async #addMissing(diff: DirectoryDiff, depth: number): Promise<void> {
    const { cache, placer } = this.#deps
    const { directory, listing, origins } = diff
    const { path } = directory
    const createdBefore = this.#createdCount
    for (let at = origins.indexOf(-1); at >= 0; at = origins.indexOf(-1, at + 1)) {
      const { name, entry } = listing[at] ?? {}
      if (name === undefined || entry === undefined) break
      this.#createdCount++
      if (entry.kind === 'dir') await this.#place(entry, { parent: directory, name }, depth + 1)
      else {
        const mark = entry.kind === 'file' ? this.#duplicates.add(entry) : NO_MARK
        const isCopied = entry.kind === 'file' && mark === NO_MARK
        directory.marks[at] = mark
        if (isCopied) this.duplicateBytes += entry.size
        await placer.add({ to: `${path}/${name}`, entry, isCopied })
      }
    }
    for (const below of diff.changed) await this.#addMissing(below, depth + 1)
    if (placer.addDirectory(path) > TREE_DIRECTORIES_MAX)
      throw new MeshError('MESH0211', `a tree has more than ${TREE_DIRECTORIES_MAX} directories`)
    updateTotals(directory, listing)
    if (depth + directory.height >= TREE_DEPTH_MAX) throw tooDeepError(path)
    cache.markComplete(directory, listing, this.#createdCount - createdBefore)
  }

  async #read(ref: BlobRef): Promise<Tree> {
    const listing = await this.#deps.listings.read(ref.digest)
    if (listing === undefined) throw notInStoreError(ref)
    this.#stepCount += Math.ceil(listing.length / ENTRIES_PER_STEP)
    return listing
  }

  async #step(): Promise<void> {
    if (++this.#stepCount < STEPS_PER_TURN) return
    this.#stepCount = 0
    await nextTurn()
  }

  #treeOf(root: DiskDirectory): CachedTree {
    return {
      root,
      attributes: this.#attributes,
      sinceMs: this.#sinceMs,
      generation: this.#generation,
    }
  }
}

function updateTotals(directory: DiskDirectory, listing: Tree): void {
  directory.entryCount = listing.length
  directory.directoryCount = 1
  directory.bytes = listing.reduce(
    (sum, { entry }) => sum + (entry.kind === 'file' ? entry.size : 0),
    0,
  )
  directory.height = 0
  for (const child of directory.children?.values() ?? []) {
    addTotals(directory, child, 1)
    directory.height = Math.max(directory.height, child.height + 1)
  }
}

const tooDeepError = (path: string): MeshError =>
  new MeshError('MESH0210', `the tree at ${path} is deeper than ${TREE_DEPTH_MAX} directories`)
