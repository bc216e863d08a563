/**
 * The set of files selected for a captured image. Paths are resolved segment by segment, as in the kernel, and each
 * symlink on the way is included, so the same paths resolve inside the image.
 */
import { lstatSync, readdirSync, readlinkSync, type Stats } from 'node:fs'
import { join } from 'node:path'
import { hasCode, MeshError } from '../../../base/errors.ts'
import { IMAGE_ENTRIES_MAX } from '../../../wire/images/images.ts'

/** Maximum number of symlinks followed per path, as in the kernel. */
const LINKS_MAX = 40

export type SelectedEntry =
  | { readonly kind: 'file'; readonly size: number; readonly group: string }
  | { readonly kind: 'link'; readonly target: string; readonly group: string }
  /** An empty directory. */
  | { readonly kind: 'dir'; readonly group: string }

export class FileSelection {
  /** The selected entries, keyed by absolute path. Only the last segment may be a symlink. */
  readonly all = new Map<string, SelectedEntry>()

  /** Resolves a path and adds the symlinks on the way. Returns undefined if the path does not exist. */
  reach(path: string, group: string): { readonly path: string; readonly stat: Stats } | undefined {
    let rest = segmentsOf(path)
    let links = 0
    let here = '/'
    let stat: Stats | undefined
    for (let name = rest.shift(); name !== undefined; name = rest.shift()) {
      const next = join(here, name)
      stat = lstat(next)
      if (stat === undefined) return undefined
      if (!stat.isSymbolicLink()) {
        here = next
        continue
      }
      if (++links > LINKS_MAX) return undefined
      const target = readlinkSync(next)
      this.#add(next, { kind: 'link', target, group })
      rest = [...segmentsOf(target), ...rest]
      if (target.startsWith('/')) here = '/'
    }
    stat = lstat(here)
    return stat === undefined ? undefined : { path: here, stat }
  }

  /** Adds a file and returns its real path. Returns undefined if it is missing or was already added. */
  file(path: string, group: string): string | undefined {
    const found = this.reach(path, group)
    if (found?.stat.isFile() !== true || this.all.has(found.path)) return undefined
    this.#add(found.path, { kind: 'file', size: found.stat.size, group })
    return found.path
  }

  /** Adds a directory recursively, including files that its symlinks point to. Yields the newly added files. */
  *tree(path: string, group: string, skip: ReadonlySet<string> = new Set()): Generator<string> {
    const root = this.reach(path, group)
    if (root?.stat.isDirectory() !== true) return
    const open = [root.path]
    for (let directory = open.pop(); directory !== undefined; directory = open.pop()) {
      const names = readdirSync(directory)
      if (names.length === 0) this.#add(directory, { kind: 'dir', group })
      for (const name of names) {
        if (skip.has(name)) continue
        const child = join(directory, name)
        const stat = lstat(child)
        if (stat?.isDirectory() === true) open.push(child)
        else if (stat !== undefined) {
          // A symlink to a directory is added without the target's contents, which must be requested explicitly.
          const file = this.file(child, group)
          if (file !== undefined) yield file
        }
      }
    }
  }

  /** Adds an empty directory, unless entries at or below `path` already exist. */
  folder(path: string): void {
    for (const known of this.all.keys()) if (known === path || known.startsWith(`${path}/`)) return
    this.#add(path, { kind: 'dir', group: 'folders' })
  }

  #add(path: string, pick: SelectedEntry): void {
    if (this.all.size >= IMAGE_ENTRIES_MAX)
      throw new MeshError('MESH0211', `more than ${IMAGE_ENTRIES_MAX} files would be taken`)
    if (!this.all.has(path)) this.all.set(path, pick)
  }
}

/** Splits a path, keeping `..` because its meaning depends on the symlinks before it. */
const segmentsOf = (path: string): string[] =>
  path.split('/').filter((segment) => segment !== '' && segment !== '.')

function lstat(path: string): Stats | undefined {
  try {
    return lstatSync(path)
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR', 'EACCES')) return undefined
    throw error
  }
}
