/** Imports local files into the store. File workers hash them and set their mode and mtime; this module commits them. */
import {
  existsSync,
  lstatSync,
  opendirSync,
  rmSync,
  unlinkSync,
  type BigIntStats,
  type Stats,
} from 'node:fs'
import { join } from 'node:path'
import { diskBytesOf, diskBytesOfAll } from '../../base/blocks.ts'
import { isDiskFull } from '../../base/errors.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { fileIdentityOf } from '../../files/ingest.ts'
import { fileChangedError } from '../../files/file-errors.ts'
import { fileEntry } from '../../files/walk.ts'
import {
  inlineFileWorkers,
  runJob,
  type FileWorkers,
  type RunningJob,
} from '../../files/threads/file-workers.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import type {
  ImportedFile,
  ImportedNixObject,
  FileImportOptions,
} from '../../files/threads/write-jobs.ts'
import type { FileJobResult } from '../../files/threads/jobs.ts'
import type { NarScanRequest } from '../../formats/nar-scanner.ts'
import type { ChunkList } from '../../wire/blobs/chunk-list.ts'
import { EMPTY_DIGEST, type BlobRef } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { Listeners } from '../retention/listeners.ts'
import type { BlobIntakeDeps } from './blob-intake.ts'
import { BLOB_MODE, BLOB_MTIME_SECONDS, MAIN_THREAD_BYTES_MAX } from './file-writer.ts'

/** Directories with more entries are treated as large without being measured. */
const FEW_FILES = 16
const EMPTY: BlobRef = { digest: EMPTY_DIGEST, size: 0 }

export interface FileImporterDeps extends BlobIntakeDeps {
  /** Returns whether the blob is stored and intact, and marks it as used. */
  readonly has: (ref: BlobRef) => Promise<boolean>
  /** Like `reserve`, for files that are on the disk already. */
  readonly reserveMoved: (sizeBytes: number) => Promise<Disposable>
}

/** Returns the total size under `path`; Infinity for many files, or on an error, which the import will report. */
function sizeBelow(path: string): number {
  const open = [path]
  let bytes = 0
  try {
    for (const each of open) {
      const stat = lstatSync(each)
      if (stat.isDirectory()) {
        using directory = opendirSync(each)
        for (let next = directory.readSync(); next !== null; next = directory.readSync())
          if (open.push(join(each, next.name)) > FEW_FILES) return Infinity
      } else bytes += stat.size
    }
    return bytes
  } catch {
    return Infinity
  }
}

export class FileImporter {
  /** Gets the chunk list of each new large file of a tree, and is awaited before the file is committed. */
  readonly chunked = new Listeners<ChunkList>()
  readonly #deps: FileImporterDeps
  readonly #here = inlineFileWorkers()

  constructor(deps: FileImporterDeps) {
    this.#deps = deps
  }

  async file(path: string, { move }: { readonly move: boolean }): Promise<BlobRef> {
    const { has, reserve, makeRoom } = this.#deps
    if (!move) {
      const { ref } = await runJob(this.#workersFor(path), 'hash-file', path)
      if (await has(ref)) return ref
    }
    const stat = lstatSync(path, { throwIfNoEntry: false })
    if (move && (await this.#dropIfEmpty(path, stat))) return EMPTY
    const sizeBytes = diskBytesOf(stat?.size ?? 0)
    using reservation = await reserve(sizeBytes)
    try {
      return await this.#takeFile(path, move, reservation)
    } catch (error) {
      if (!isDiskFull(error)) throw error
      await makeRoom(sizeBytes)
      return this.#takeFile(path, move, reservation)
    }
  }

  /** Fast path for empty files, such as stamps and most compiler logs: deletes the file if the empty blob is stored. */
  async #dropIfEmpty(path: string, stat: Stats | BigIntStats | undefined): Promise<boolean> {
    if (stat?.isFile() !== true || stat.size > 0 || !(await this.#deps.has(EMPTY))) return false
    unlinkSync(path)
    return true
  }

  async #takeFile(path: string, move: boolean, reservation: Disposable): Promise<BlobRef> {
    const options = this.#options(move)
    try {
      const taken = await runJob(this.#workersFor(path), 'take-file', {
        path,
        ...options,
      })
      const committing = this.#commit([taken])
      reservation[Symbol.dispose]()
      await committing
      if (move) removeIfThere(path)
      return taken.ref
    } finally {
      removeIfThere(options.temporary)
    }
  }

  async tree(path: string, { move }: { readonly move: boolean }): Promise<Entry> {
    const stat = ifAccessible(() => lstatSync(path, { bigint: true }))
    if (stat !== undefined && (await this.#dropIfEmpty(path, stat))) return fileEntry(EMPTY, stat)
    const options = this.#options(move)
    return this.#commitJob(this.#workersFor(path).start('take-tree', { path, ...options }), options)
  }

  nixObject(
    path: string,
    { move, scan }: { readonly move: boolean; readonly scan: NarScanRequest },
  ): Promise<ImportedNixObject> {
    const options = this.#options(move)
    // Without a size, the job always gets a thread.
    const job = this.#deps.workers.start('take-store-object', { path, scan, ...options })
    return this.#commitJob(job, options)
  }

  async #commitJob<N extends 'take-tree' | 'take-store-object'>(
    job: RunningJob<N>,
    options: FileImportOptions,
  ): Promise<FileJobResult<N>> {
    // The last files of a large tree must not evict its first.
    using retainer = this.#deps.retainer()
    try {
      for (let next = job.next(); ;) {
        const step = await next
        if (step.kind === 'result') return step.result
        // Let the file worker hash the next files while these are committed.
        next = job.next()
        void Promise.allSettled([next])
        retainer.add(step.yielded.map(({ ref }) => ({ ...ref, kind: 'file' })))
        await this.#commitAll(step.yielded)
      }
    } finally {
      await job.stop()
      if (existsSync(options.temporary)) await removeTree(options.temporary)
    }
  }

  #workersFor(path: string): Pick<FileWorkers, 'start'> {
    const sizeBytes = sizeBelow(path)
    const workers = sizeBytes <= MAIN_THREAD_BYTES_MAX ? this.#here : this.#deps.workers
    return { start: (name, input) => workers.start(name, input, sizeBytes) }
  }

  /** Replacing a stored file would write it to disk again, and trees would keep the old one. */
  async #commitAll(files: readonly ImportedFile[]): Promise<void> {
    const reused = files.map(({ ref }) => this.#deps.reuse(ref))
    const newFiles = files.filter((_, at) => reused[at] === undefined)
    await Promise.all(reused.filter((written) => written !== undefined))
    for (const { ref, chunks } of newFiles)
      if (chunks !== undefined) await this.chunked.tell({ ...ref, chunks })
    const sizeBytes = diskBytesOfAll(newFiles.map(({ ref }) => ref))
    using reservation = await this.#deps.reserveMoved(sizeBytes)
    const committing = this.#commit(newFiles)
    reservation[Symbol.dispose]()
    await committing
  }

  /** Throws MESH0207 if a file has changed since it was hashed. */
  async #commit(files: readonly ImportedFile[]): Promise<void> {
    for (const { path, identity } of files)
      if (fileIdentityOf(lstatSync(path, { bigint: true })) !== identity)
        throw fileChangedError(path)
    await this.#deps.commit(files)
  }

  #options(move: boolean): FileImportOptions {
    const temporary = this.#deps.newTemporary()
    return { temporary, move, mode: BLOB_MODE, timeSeconds: BLOB_MTIME_SECONDS }
  }
}

/** Checks for the file first, since creating an ENOENT error costs more than importing a file. */
function removeIfThere(path: string): void {
  if (lstatSync(path, { throwIfNoEntry: false }) !== undefined) rmSync(path, { force: true })
}
