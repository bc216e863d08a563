/** The in-memory record of a materialized directory. Its files are not recorded by name: the listing has those. */
import { chmodSync, renameSync, utimesSync } from 'node:fs'
import { dirname } from 'node:path'
import type { FileMark } from '../../files/duplicate-file-detector.ts'
import type { TreeAttributes } from '../../files/threads/materialize-job.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'

/** Minimum number of entries below a directory that is worth moving to another tree. */
export const MOVED_ENTRIES_MIN = 32
/** From this many entries on, two versions of a directory may be worth keeping side by side. */
export const LARGE_DIRECTORY_ENTRIES_MIN = 1_000

/** Recursive totals of what is on disk. */
export interface Totals {
  entryCount: number
  directoryCount: number
  bytes: number
}

export function addTotals(sum: Totals, addend: Totals, sign: 1 | -1): void {
  sum.entryCount += sign * addend.entryCount
  sum.directoryCount += sign * addend.directoryCount
  sum.bytes += sign * addend.bytes
}

const NONE: readonly never[] = []

/** The directory has exactly the files and symlinks of the listing `digest`, and the subdirectories in `children`. */
export class DiskDirectory implements Totals, BlobRef {
  digest: Digest
  size: number
  parent: DiskDirectory | undefined
  /** The absolute path if there is no parent. */
  name = ''
  children: Map<string, DiskDirectory> | undefined
  /** One mark for each entry of the listing. */
  marks: FileMark[] = []
  /** The digests under which the cache has indexed the directory. */
  keys: readonly Digest[] = NONE
  /** Whether everything below equals the listing, including modes and times. */
  isComplete = false
  /** An indivisible directory is only moved as a whole, since restoring it has cost as much as a second copy. */
  isIndivisible = false
  /** Levels of subdirectories. */
  height = 0
  entryCount = 0
  directoryCount = 0
  bytes = 0

  constructor({ digest, size }: BlobRef) {
    this.digest = digest
    this.size = size
  }

  get path(): string {
    return this.parent === undefined ? this.name : `${this.parent.path}/${this.name}`
  }

  get root(): DiskDirectory {
    return this.parent?.root ?? this
  }

  get isBelowIndivisible(): boolean {
    return (
      this.parent !== undefined && (this.parent.isIndivisible || this.parent.isBelowIndivisible)
    )
  }

  /** Returns this directory and all below it. */
  all(): DiskDirectory[] {
    const all: DiskDirectory[] = [this]
    for (const { children } of all) children?.forEach((child) => all.push(child))
    return all
  }

  /** Changes only the record. */
  attach({ parent, name }: Location): void {
    this.parent?.children?.delete(this.name)
    this.parent = parent
    this.name = name
    if (parent !== undefined) (parent.children ??= new Map()).set(name, this)
  }

  /** Renames the directory. Both parents need their mode and time set again. */
  move(to: Location, attributes: TreeAttributes): void {
    const [from, path] = [this.path, pathAt(to)]
    makeWritable(dirname(from), attributes)
    // A rename writes to the directory itself, to change its `..`.
    makeWritable(from, attributes)
    renameSync(from, path)
    if (isReadOnly(attributes)) chmodSync(path, attributes.directoryMode)
    utimesSync(path, attributes.timeSeconds, attributes.timeSeconds)
    this.attach(to)
  }
}

export type Location = Readonly<Pick<DiskDirectory, 'parent' | 'name'>>

export const pathAt = ({ parent, name }: Location): string =>
  parent === undefined ? name : `${parent.path}/${name}`

const isReadOnly = ({ directoryMode }: TreeAttributes): boolean => (directoryMode & 0o200) === 0

/** Lets a daemon that is not root change a directory. */
export function makeWritable(path: string, attributes: TreeAttributes): void {
  if (isReadOnly(attributes)) chmodSync(path, 0o755)
}
