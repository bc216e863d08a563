/** Collects the files of one job, with the links and directories on the way to them. */
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { FileIndex, FileNode } from '../../inputs/file-index.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'

export const INPUTS_MAX = 50_000

/** All methods throw LocalOnly. */
export class InputSet {
  readonly nodes = new Set<FileNode>()
  /** Files of which a job gets only the name, as an empty file, unless they are also in `nodes`. */
  readonly names = new Set<FileNode>()
  readonly index: FileIndex
  readonly #cwd: FileNode

  constructor(index: FileIndex, cwd: string) {
    this.index = index
    this.#cwd = index.walk(index.root, cwd)?.node ?? index.root
  }

  find(path: string, way?: FileNode[]): FileNode | undefined {
    return this.index.walk(this.#cwd, path, way)?.node
  }

  /** Adds a path if it exists. A directory is added without its entries. */
  add(path: string, { isNameOnly } = { isNameOnly: false }): FileNode | undefined {
    const way: FileNode[] = []
    const node = this.find(path, way)
    if (node === undefined) return undefined
    for (const one of [...way, node])
      if (one !== this.index.root)
        (isNameOnly && one.kind === 'file' ? this.names : this.nodes).add(one)
    if (this.nodes.size + this.names.size > INPUTS_MAX)
      throw new LocalOnly(because('tooManyInputs', INPUTS_MAX))
    return node
  }

  /** Lists the files below a directory, except hidden ones and those of other packages and of target directories. */
  *filesBelow(directory: string): Generator<string> {
    const parent = this.find(directory)
    if (parent?.kind !== 'dir') return
    for (const name of readdirOrEmptySync(parent.path)) {
      const path = `${directory}/${name}`
      const node = name.startsWith('.') ? undefined : this.find(path)
      if (node?.kind === 'file') yield path
      // Links to directories are not followed, since they may form a cycle.
      else if (
        node?.parent === parent &&
        !this.find(`${path}/Cargo.toml`) &&
        !this.find(`${path}/CACHEDIR.TAG`)
      )
        yield* this.filesBelow(path)
    }
  }
}
