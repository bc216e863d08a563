/**
 * The way into the store for many files at once (ADR 4). A file job verifies and writes them, and this thread handles
 * each piece of the stream once: one reservation, one write to the index, one report to the listeners.
 */
import { existsSync, rmdirSync } from 'node:fs'
import { diskBytesOf, diskBytesOfAll } from '../../base/blocks.ts'
import { isDiskFull } from '../../base/errors.ts'
import { inlineFileWorkers, type FileWorkers } from '../../files/threads/file-workers.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import type {
  StagedBlob,
  UnpackAnswer,
  UnpackedNar,
  UnpackQuestion,
} from '../../files/threads/unpack-job.ts'
import { PieceReader } from '../../io/async/piece-reader.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { BlobStream, PutManyOptions } from '../blob-store.ts'
import type { LocalRetainer } from '../retention/retainers.ts'
import {
  BLOB_MODE,
  BLOB_MTIME_SECONDS,
  FILE_COST_BYTES,
  MAIN_THREAD_BYTES_MAX,
} from './file-writer.ts'

const STREAM_PIECE_BYTES = 1024 * 1024
const PIECE_BYTES_MIN = 16 * 1024

export interface BlobIntakeDeps {
  readonly workers: FileWorkers
  readonly newTemporary: () => string
  /** Marks a blob as used, and resolves as `commit` does. Returns undefined unless the blob is known to be intact. */
  readonly reuse: (ref: BlobRef) => Promise<void> | undefined
  /** Reserves disk space. Throws MESH0503 if the bytes do not fit. */
  readonly reserve: (sizeBytes: number) => Promise<Disposable>
  /** Frees disk space after a write hit a full disk despite its reservation. */
  readonly makeRoom: (sizeBytes: number) => Promise<void>
  readonly retainer: () => Pick<LocalRetainer, 'add'> & Disposable
  /** Renames finished files into place at once, and resolves when they would survive a process crash. */
  readonly commit: (files: readonly StagedBlob[]) => Promise<void>
}

/** Implements `BlobStore.putMany`. */
export async function takeBlobStream(
  deps: BlobIntakeDeps,
  source: BlobStream,
  options: PutManyOptions,
): Promise<UnpackedNar | undefined> {
  const { format, sizeBytes = Infinity, blobCount = 0 } = options
  const costBytes = sizeBytes + blobCount * FILE_COST_BYTES
  const workers = costBytes <= MAIN_THREAD_BYTES_MAX ? inlineFileWorkers() : deps.workers
  await using pieces = new PieceReader(
    source,
    Math.min(STREAM_PIECE_BYTES, Math.max(PIECE_BYTES_MIN, sizeBytes + 1)),
  )
  using intake = new Intake(deps, options, pieces)
  const temporary = deps.newTemporary()
  const input = { format, temporary, mode: BLOB_MODE, timeSeconds: BLOB_MTIME_SECONDS }
  const job = workers.start('unpack', input, costBytes)
  try {
    let step = await job.next()
    while (step.kind === 'yield') step = await job.next(await intake.answer(step.yielded))
    intake.throwIfCutOff()
    await intake.stored()
    return step.result
  } catch (error) {
    await Promise.allSettled([intake.stored()])
    // The job takes a stream that has failed for one that ends there.
    intake.throwIfCutOff()
    if (isDiskFull(error)) await deps.makeRoom(intake.reservedBytes)
    throw error
  } finally {
    await job.stop()
    await removeStaging(temporary)
  }
}

class Intake implements Disposable {
  /** The size of the files that the job is writing. */
  reservedBytes = 0
  readonly #deps: BlobIntakeDeps
  readonly #options: PutManyOptions
  readonly #pieces: PieceReader
  /** The last files of a large archive must not evict its first. */
  readonly #retainer: ReturnType<BlobIntakeDeps['retainer']> | undefined
  readonly #reservations: Disposable[] = []
  #stored: Promise<unknown> = Promise.resolve()
  #isAtEnd = false

  constructor(deps: BlobIntakeDeps, options: PutManyOptions, pieces: PieceReader) {
    this.#deps = deps
    this.#options = options
    this.#pieces = pieces
    this.#retainer = options.format === 'nar' ? deps.retainer() : undefined
  }

  async answer(question: UnpackQuestion): Promise<UnpackAnswer> {
    this.#commit(question.written)
    switch (question.kind) {
      case 'piece': {
        const piece = await this.#pieces.next(question.buffer)
        this.#isAtEnd = piece === undefined
        return piece ?? {}
      }
      case 'blobs':
        return { isWanted: await this.#choose(question.refs) }
      case 'room':
        await this.#reserve(diskBytesOf(question.sizeBytes))
        break
      case 'full':
        await this.#deps.makeRoom(question.sizeBytes)
        break
      case 'end':
    }
    return {}
  }

  /** Resolves when all blobs so far would survive a process crash. */
  async stored(): Promise<void> {
    await this.#stored
  }

  /** Throws the stream's own error, if the job has come to it. */
  throwIfCutOff(): void {
    const { failure } = this.#pieces
    if (this.#isAtEnd && failure !== undefined) throw failure.error
  }

  async #choose(refs: readonly BlobRef[]): Promise<boolean[]> {
    const accepted = refs.filter((ref) => this.#options.accepts?.(ref) !== false)
    this.#retainer?.add(accepted.map((ref) => ({ ...ref, kind: 'file' })))
    const lacking = new Map<Digest, BlobRef>()
    const reused: BlobRef[] = []
    const writes: Promise<void>[] = []
    for (const ref of accepted) {
      const written = this.#deps.reuse(ref)
      if (written !== undefined) writes.push(written)
      if (written !== undefined) reused.push(ref)
      else if (!lacking.has(ref.digest)) lacking.set(ref.digest, ref)
    }
    this.#report(reused, Promise.all(writes))
    await this.#reserve(diskBytesOfAll([...lacking.values()]))
    return refs.map((ref) => lacking.get(ref.digest) === ref)
  }

  async #reserve(sizeBytes: number): Promise<void> {
    this.reservedBytes += sizeBytes
    if (sizeBytes > 0) this.#reservations.push(await this.#deps.reserve(sizeBytes))
  }

  #commit(files: readonly StagedBlob[]): void {
    if (files.length === 0) return
    const refs = files.map(({ ref }) => ref)
    this.#retainer?.add(refs.map((ref) => ({ ...ref, kind: 'file' })))
    this.#report(refs, this.#deps.commit(files))
    this.#release()
  }

  #report(refs: readonly BlobRef[], written: Promise<unknown>): void {
    if (refs.length === 0) return
    this.#stored = Promise.all([this.#stored, written.then(() => this.#options.onStored?.(refs))])
    // Avoid an unhandled rejection; `stored` reports the error.
    this.#stored.catch(() => undefined)
  }

  #release(): void {
    for (const reservation of this.#reservations.splice(0)) reservation[Symbol.dispose]()
    this.reservedBytes = 0
  }

  [Symbol.dispose](): void {
    this.#release()
    this.#retainer?.[Symbol.dispose]()
  }
}

async function removeStaging(directory: string): Promise<void> {
  if (!existsSync(directory)) return
  try {
    rmdirSync(directory)
  } catch {
    await removeTree(directory)
  }
}
