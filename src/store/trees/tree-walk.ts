/** Collects the distinct directories and files of some trees, in whatever order their listings become available. */
import { MeshError } from '../../base/errors.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { TREE_DEPTH_MAX, type Entry, type Tree } from '../../wire/core/tree.ts'
import type { CompleteTrees } from './complete-trees.ts'
import {
  LARGE_TREE_BLOBS_MIN,
  WalkedDirectories,
  type DirectoryPlace,
} from './walked-directories.ts'

/** Maximum number of blobs in one tree fetch. */
const TREE_BLOBS_MAX = 500_000

/** A blob and the first path at which the walk found it. */
interface Place {
  readonly ref: BlobRef
  readonly name: string
  readonly parent: Directory | undefined
}
export interface Directory extends Place, DirectoryPlace {
  readonly parent: Directory | undefined
  readonly depth: number
}

/** A file with its path from the root of its tree, such as `/usr/bin/as`. */
export interface FileWithPath {
  readonly ref: BlobRef
  readonly path: string
}

const pathOf = ({ parent, name }: Place): string =>
  parent === undefined ? '' : `${pathOf(parent)}/${name}`

export class TreeWalk {
  /** Total size of the blobs found so far. */
  bytes = 0
  readonly #complete: CompleteTrees | undefined
  readonly #recentFiles: ReadonlySet<Digest> | undefined
  // Directories seen so far; separate from files, since a file can have the same digest as a directory.
  readonly #directories = new Set<Digest>()
  readonly #files = new Map<Digest, Place>()
  /** The files that were known to be in the store. Their use is not recorded before `finish`. */
  readonly #stored = new Map<Digest, BlobRef>()
  readonly #entered = new WalkedDirectories()
  readonly #found: Directory[] = []
  #hasLargeSubtree = false

  constructor(entries: readonly Entry[], complete: CompleteTrees | undefined) {
    this.#complete = complete
    this.#recentFiles = complete?.recentFiles
    for (const entry of entries) this.#meet(entry, '', undefined)
  }

  /** The files that the store may lack. */
  get files(): BlobRef[] {
    return Array.from(this.#files.values(), ({ ref }) => ref)
  }

  /** The files that the walk has skipped, and that may have left the store since. */
  get doubtfulFiles(): BlobRef[] {
    return [...this.#stored.values()].filter(({ digest }) => !this.#recentFiles?.has(digest))
  }

  /** Whether the trees are large, or share a directory with a large one. */
  get isLarge(): boolean {
    return this.#hasLargeSubtree || this.#blobCount >= LARGE_TREE_BLOBS_MIN
  }

  get #blobCount(): number {
    return this.#directories.size + this.#files.size + this.#stored.size
  }

  placed(files: readonly BlobRef[]): FileWithPath[] {
    return files
      .flatMap(({ digest }) => this.#files.get(digest) ?? [])
      .map((place) => ({ ref: place.ref, path: pathOf(place) }))
  }

  /** Returns the directories found since the last call. The caller passes each to `enter`. */
  takeFound(): Directory[] {
    return this.#found.splice(0)
  }

  /** Adds a directory's entries. Throws MESH0210 if the tree is too deep, and MESH0211 if it is too large. */
  enter(directory: Directory, listing: Tree): void {
    this.#entered.add(directory, listing)
    for (const { name, entry } of listing) this.#meet(entry, name, directory)
  }

  /** Records that all blobs are in the store. */
  async finish(): Promise<void> {
    await this.#complete?.learn(this.#entered, { isUse: true })
  }

  #meet(entry: Entry, name: string, parent: Directory | undefined): void {
    if (entry.kind === 'symlink') return
    const { kind, digest, size } = entry
    const isStored =
      kind === 'file' && parent !== undefined && this.#recentFiles?.has(digest) === true
    if ((kind === 'dir' ? this.#directories : this.#files).has(digest)) return
    if (isStored && this.#stored.has(digest)) return
    if (this.#blobCount >= TREE_BLOBS_MAX)
      throw new MeshError('MESH0211', `a tree has more than ${TREE_BLOBS_MAX} blobs`)
    const depth = parent === undefined ? 0 : parent.depth + 1
    if (depth > TREE_DEPTH_MAX)
      throw new MeshError('MESH0210', `a tree is deeper than ${TREE_DEPTH_MAX} directories`)
    const place = { ref: { digest, size }, name, parent }
    const known = kind === 'dir' ? this.#complete?.use(digest) : undefined
    const knownBytes = known?.bytes
    this.#entered.hasSkipped ||= isStored || known !== undefined
    this.bytes += knownBytes ?? size
    this.#hasLargeSubtree ||= known?.isOfLargeTree === true
    if (kind === 'dir') this.#directories.add(digest)
    else if (isStored) this.#stored.set(digest, place.ref)
    else this.#files.set(digest, place)
    if (kind === 'dir' && knownBytes === undefined)
      this.#found.push({ ...place, digest, depth, bytes: size })
    else if (parent !== undefined) parent.bytes += knownBytes ?? size
  }
}
