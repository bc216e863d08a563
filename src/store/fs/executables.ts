/**
 * Executable copies of blobs, needed because hard links share one mode. They are created on demand, removed with their
 * blob, and discarded after a crash.
 */
import { existsSync, rmSync, statSync } from 'node:fs'
import { diskBytesOf } from '../../base/blocks.ts'
import { hasCode } from '../../base/errors.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { StoreStats } from '../blob-store.ts'
import { copyWithMode, HARD_LINKS_MAX } from './copy-file.ts'
import { BLOB_MTIME_SECONDS } from './file-writer.ts'
import type { FsLayout } from './layout.ts'
import type { Trash } from './trash.ts'

const EXECUTABLE_MODE = 0o555

export class ExecutableCopies {
  readonly #layout: FsLayout
  readonly #trash: Trash
  #stats: StoreStats

  constructor(
    deps: { readonly layout: FsLayout; readonly trash: Trash },
    options: { readonly stats: StoreStats },
  ) {
    this.#layout = deps.layout
    this.#trash = deps.trash
    this.#stats = options.stats
  }

  stats(): StoreStats {
    return this.#stats
  }

  has(digest: Digest): boolean {
    return this.#stats.count > 0 && existsSync(this.#layout.executable(digest))
  }

  /** Returns the path of the executable copy, unless it is missing, was modified, or has too many hard links. */
  find(digest: Digest): string | undefined {
    const path = this.#layout.executable(digest)
    const stat = statSync(path, { throwIfNoEntry: false })
    return stat === undefined ||
      stat.nlink >= HARD_LINKS_MAX ||
      stat.mtimeMs !== BLOB_MTIME_SECONDS * 1000
      ? undefined
      : path
  }

  /** Creates the executable copy. Returns undefined if the blob was removed meanwhile. */
  async make({ digest, size }: BlobRef): Promise<string | undefined> {
    const blob = this.#layout.blob(digest)
    const path = this.#layout.executable(digest)
    const temporary = this.#layout.newTemporary()
    const inode = statSync(blob, { throwIfNoEntry: false })?.ino
    if (inode === undefined) return undefined
    try {
      await copyWithMode(blob, temporary, { sizeBytes: size, mode: EXECUTABLE_MODE })
      // If the blob was removed or replaced meanwhile, this copy would be orphaned.
      if (statSync(blob, { throwIfNoEntry: false })?.ino !== inode) return undefined
      // A concurrent call may have created the copy already.
      const existing = this.find(digest)
      if (existing !== undefined) return existing
      this.drop({ digest, size })
      this.#layout.moveIn(temporary, path)
      this.#count(1, diskBytesOf(size))
      return path
    } catch (error) {
      if (hasCode(error, 'ENOENT')) return undefined
      throw error
    } finally {
      rmSync(temporary, { force: true })
    }
  }

  drop({ digest, size }: BlobRef): void {
    if (this.#trash.take(this.#layout.executable(digest))) this.#count(-1, -diskBytesOf(size))
  }

  #count(count: number, bytes: number): void {
    this.#stats = { count: this.#stats.count + count, bytes: this.#stats.bytes + bytes }
  }
}
