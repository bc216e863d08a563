/** Finds the candidates for a header, and keeps them for later compiles until one of the searched directories changes. */
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { FileIndex, FileNode, ResolvedPath, WalkRecord } from '../../inputs/file-index.ts'
import { splitPath, type SplitPath } from '../../inputs/split-path.ts'

/** All lookups are dropped beyond this count. Each takes about 700 bytes. */
const LOOKUPS_MAX = 40_000

/** A name that is absolute or has `..`, with the directory that it was found from. */
export type Escape = readonly [from: FileNode, path: string]

/** The files and directories that a job needs, so that the compiler's search for a path ends as it does here. */
export class Candidates {
  readonly nodes: FileNode[] = []
  readonly escapes: Escape[] = []
  readonly headers: ResolvedPath[] = []
  /** Undefined if the candidates cannot be reused. */
  record: WalkRecord | undefined
  /** The scan that has got the candidates last. */
  scan: object | undefined
  #isListed = false

  static ofHeader(
    index: FileIndex,
    { directories, isClang }: SearchPath,
    path: SplitPath,
  ): Candidates {
    const found = new Candidates()
    const record = index.record(() => {
      for (const from of directories) {
        if (!isClang) found.#addPrecompiled(index, from, path.precompiled)
        const reached = found.add(index, from, path)
        if (reached === undefined) found.#addLastDirectory(index, from, path)
        else if (reached.node.kind !== 'dir') found.headers.push(reached)
      }
    })
    if (!found.#isListed) found.record = record
    return found
  }

  add(index: FileIndex, from: FileNode, path: SplitPath): ResolvedPath | undefined {
    const passed: FileNode[] = []
    const reached = index.walk(from, path, passed)
    if (reached === undefined) return undefined
    this.nodes.push(...passed, reached.node)
    if (path.escapes) this.escapes.push([from, path.text])
    return reached
  }

  /** Adds the deepest existing directory of a missing path, so that a worker's lookup fails at the same component. */
  #addLastDirectory(index: FileIndex, from: FileNode, path: SplitPath): void {
    let last: SplitPath | undefined
    for (const directory of path.directories) {
      if (index.walk(from, directory)?.node.kind !== 'dir') break
      last = directory
    }
    if (last !== undefined) this.add(index, from, last)
  }

  /** gcc takes `NAME.gch` in place of a header, or any file of a directory of that name. */
  #addPrecompiled(index: FileIndex, from: FileNode, path: SplitPath): void {
    const node = this.add(index, from, path)?.node
    if (node?.kind !== 'dir') return
    this.#isListed = true
    for (const name of readdirOrEmptySync(node.path)) this.add(index, node, splitPath(name))
  }
}

export interface SearchPath {
  readonly directories: readonly FileNode[]
  readonly isClang: boolean
  readonly known: Map<SplitPath, Candidates>
  /** The candidates of all literal includes of a file, and the directory from which they were found. */
  readonly included: WeakMap<
    object,
    { readonly directory: FileNode; readonly all: readonly Candidates[] }
  >
}

/** Keyed by the file index's root, so that a reset of the index drops the lookups. */
const shared = new WeakMap<FileNode, { count: number; readonly paths: Map<string, SearchPath> }>()

/** The lookups of one scan. */
export class HeaderLookups {
  readonly #index: FileIndex
  readonly #isClang: boolean
  readonly #shared: NonNullable<ReturnType<typeof shared.get>>
  readonly #single = new Map<FileNode, SearchPath>()
  readonly #scan = {}

  constructor(index: FileIndex, isClang: boolean) {
    const old = shared.get(index.root)
    this.#index = index
    this.#isClang = isClang
    this.#shared =
      old !== undefined && old.count < LOOKUPS_MAX ? old : { count: 0, paths: new Map() }
    shared.set(index.root, this.#shared)
  }

  searchPath(directories: readonly FileNode[]): SearchPath {
    const key = `${this.#isClang}${directories.map(({ path }) => `\0${path}`).join('')}`
    const old = this.#shared.paths.get(key)
    if (old?.directories.every((one, at) => one === directories[at]) === true) return old
    const searchPath: SearchPath = {
      directories,
      isClang: this.#isClang,
      known: new Map(),
      included: new WeakMap(),
    }
    this.#shared.paths.set(key, searchPath)
    return searchPath
  }

  /** Returns the search path that has only `directory`. */
  in(directory: FileNode): SearchPath {
    let searchPath = this.#single.get(directory)
    if (searchPath === undefined)
      this.#single.set(directory, (searchPath = this.searchPath([directory])))
    return searchPath
  }

  /** Returns the current candidates for a header. Throws LocalOnly. */
  find(searchPath: SearchPath, path: SplitPath): Candidates {
    let found = searchPath.known.get(path)
    if (found === undefined) this.#shared.count += 1
    if (found === undefined || !this.holds(found))
      searchPath.known.set(path, (found = Candidates.ofHeader(this.#index, searchPath, path)))
    return found
  }

  holds({ scan, record }: Candidates): boolean {
    return scan === this.#scan || (record !== undefined && this.#index.isCurrent(record))
  }

  /** Returns false if this scan has got the candidates already. */
  take(found: Candidates): boolean {
    if (found.scan === this.#scan) return false
    found.scan = this.#scan
    return true
  }
}
