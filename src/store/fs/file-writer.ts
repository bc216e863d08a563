/** Writes blob files, hashing during the write and verifying the digest at the end. */
import { closeSync, fchmodSync, futimesSync, openSync, writeSync } from 'node:fs'
import { PIECE_BYTES } from '../../io/fs/file-io.ts'
import { SMALL_FILE_BYTES } from '../../files/ingest.ts'
import {
  inlineFileWorkers,
  type FileWorkers,
  type RunningJob,
} from '../../files/threads/file-workers.ts'
import type { FileJobStep } from '../../files/threads/messages.ts'
import { refOfBytes, type BlobRef } from '../../wire/core/digest.ts'
import { checkDigest, SizeGuard } from '../check-digest.ts'

/** Fixed mtime of all blob files, so that a build cannot see when its inputs were fetched. */
export const BLOB_MTIME_SECONDS = 1
export const BLOB_MODE = 0o444
/**
 * A blob of up to this size is hashed and written on the main thread, in about a millisecond. Most outputs of compilers
 * are that small, and a thread that has to be started for one costs a hundred times as much.
 */
export const MAIN_THREAD_BYTES_MAX = PIECE_BYTES
/** Opening or creating a file takes about as long as hashing and copying this many bytes. */
export const FILE_COST_BYTES = 16 * 1024
/** Maximum number of buffers queued for a file worker thread. */
const PIECES_AHEAD = 3

export function writeSmallBlob(
  path: string,
  bytes: Uint8Array,
  expected: BlobRef | undefined,
  isHashed = false,
): BlobRef {
  const ref = (isHashed ? expected : undefined) ?? refOfBytes(bytes)
  checkDigest(ref, expected)
  const file = openSync(path, 'wx', BLOB_MODE)
  try {
    for (let at = 0; at < bytes.byteLength;) at += writeSync(file, bytes, at)
    setBlobFileMetadata(file)
  } finally {
    closeSync(file)
  }
  return ref
}

/** Writes and hashes a stream on a file worker, with backpressure. Small blobs are cheaper on the main thread. */
export async function writeStream(
  path: string,
  source: Uint8Array | AsyncIterable<Uint8Array>,
  expected: BlobRef | undefined,
  workers: FileWorkers = inlineFileWorkers(),
): Promise<BlobRef> {
  const guard = new SizeGuard(expected)
  const writing = new Writing(workers, path, expected)
  try {
    for await (const bytes of source instanceof Uint8Array ? [source] : source) {
      guard.add(bytes.byteLength)
      await writing.add(bytes)
    }
    const ref = await writing.finish()
    checkDigest(ref, expected)
    return ref
  } finally {
    await writing.stop()
  }
}

/** Fills buffers and passes them to the worker thread that writes the file. */
class Writing {
  readonly #workers: FileWorkers
  readonly #path: string
  readonly #expected: BlobRef | undefined
  #job: RunningJob<'write-file'> | undefined
  /** Pending responses from the file worker, oldest first. */
  readonly #steps: Promise<FileJobStep<'write-file'>>[] = []
  #buffer: Uint8Array<ArrayBuffer> | undefined
  #filled = 0
  #spare: Uint8Array<ArrayBuffer> | undefined

  constructor(workers: FileWorkers, path: string, expected: BlobRef | undefined) {
    this.#workers = workers
    this.#path = path
    this.#expected = expected
  }

  async add(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.byteLength;) {
      if (this.#filled === this.#buffer?.byteLength) await this.#send({ isLast: false })
      this.#buffer ??= this.#takeSpare() ?? this.#newBuffer()
      const slice = bytes.subarray(at, at + this.#buffer.byteLength - this.#filled)
      this.#buffer.set(slice, this.#filled)
      this.#filled += slice.byteLength
      at += slice.byteLength
    }
  }

  async finish(): Promise<BlobRef> {
    if (this.#job === undefined && this.#filled <= MAIN_THREAD_BYTES_MAX) {
      const bytes = this.#buffer?.subarray(0, this.#filled) ?? new Uint8Array()
      return writeSmallBlob(this.#path, bytes, this.#expected)
    }
    await this.#send({ isLast: true })
    for (;;) {
      const step = await this.#steps.shift()
      if (step?.kind === 'result') return step.result
    }
  }

  /** Closes the file without deleting it. */
  async stop(): Promise<void> {
    await this.#job?.stop()
    await Promise.allSettled(this.#steps)
  }

  #takeSpare(): Uint8Array<ArrayBuffer> | undefined {
    const spare = this.#spare
    this.#spare = undefined
    return spare
  }

  /** Allocates at most the expected size. If the size is unknown, the first buffer is small. */
  #newBuffer(): Uint8Array<ArrayBuffer> {
    const usual = this.#job === undefined ? SMALL_FILE_BYTES : PIECE_BYTES
    return new Uint8Array(
      Buffer.allocUnsafeSlow(Math.min(this.#expected?.size ?? usual, PIECE_BYTES)).buffer,
    )
  }

  async #send({ isLast }: { readonly isLast: boolean }): Promise<void> {
    if (this.#job === undefined) {
      this.#job = this.#workers.start(
        'write-file',
        {
          path: this.#path,
          mode: BLOB_MODE,
          timeSeconds: BLOB_MTIME_SECONDS,
        },
        this.#expected?.size,
      )
      this.#expect(this.#job.next())
    }
    while (this.#steps.length >= PIECES_AHEAD) {
      const step = await this.#steps.shift()
      if (step?.kind === 'yield' && step.yielded.buffer?.byteLength === PIECE_BYTES)
        this.#spare = new Uint8Array(step.yielded.buffer)
    }
    const { buffer } = this.#buffer ?? new Uint8Array()
    this.#expect(this.#job.next({ buffer, length: this.#filled, isLast }))
    this.#buffer = undefined
    this.#filled = 0
  }

  #expect(step: Promise<FileJobStep<'write-file'>>): void {
    this.#steps.push(step)
    // Avoid an unhandled rejection; this write may be awaited much later.
    void Promise.allSettled([step])
  }
}

export function setBlobFileMetadata(file: number): void {
  fchmodSync(file, BLOB_MODE) // override the umask
  futimesSync(file, BLOB_MTIME_SECONDS, BLOB_MTIME_SECONDS)
}
