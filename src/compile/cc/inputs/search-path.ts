/** Remembers which directories of a search path may have a header, so that later compiles skip the others. */
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { FileIndex, FileNode } from '../../inputs/file-index.ts'
import type { SplitPath } from '../../inputs/split-path.ts'

const SEARCH_PATHS_MAX = 16
const NAMES_MAX = 20_000

/** Cached search paths, keyed by the file index's root so that a reset of the index drops them. */
const known = new WeakMap<FileNode, BoundedMap<string, SearchPath>>()

export class SearchPath {
  readonly #directories: readonly FileNode[]
  readonly #versions: readonly number[]
  readonly #candidates = new Map<SplitPath, readonly FileNode[]>()

  constructor(directories: readonly FileNode[]) {
    this.#directories = directories
    this.#versions = directories.map(({ absentVersion }) => absentVersion)
  }

  /** Returns the cached search path for `directories`, which must have been checked against the disk. */
  static of({ root }: FileIndex, directories: readonly FileNode[]): SearchPath {
    const all = known.get(root) ?? new BoundedMap<string, SearchPath>(SEARCH_PATHS_MAX)
    known.set(root, all)
    const key = directories.map(({ path }) => `${path}\0`).join('')
    const old = all.get(key)
    const isCurrent =
      old !== undefined &&
      directories.every(
        (one, at) => one === old.#directories[at] && one.absentVersion === old.#versions[at],
      )
    const searchPath = isCurrent ? old : new SearchPath(directories)
    all.setNewest(key, searchPath)
    return searchPath
  }

  /** Calls `look` for each directory that may contain the path's first component, or optionally its `.gch` form. */
  search(path: SplitPath, mayBePrecompiled: boolean, look: (directory: FileNode) => void): void {
    const other = mayBePrecompiled ? path.precompiled : path
    const candidates = this.#candidates.get(other)
    for (const directory of candidates ?? this.#directories) look(directory)
    if (candidates !== undefined || this.#candidates.size >= NAMES_MAX) return
    const mayHave = ({ absent }: FileNode): boolean =>
      absent?.has(path.names[0] ?? '') !== true || !absent.has(other.names[0] ?? '')
    this.#candidates.set(other, this.#directories.filter(mayHave))
  }
}
