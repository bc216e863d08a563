/** Assembles and hashes archives on the file threads. */
import { freeBuffer } from '../../base/scratch-buffer.ts'
import type { AssembleAnswer, HashedStream } from '../../files/threads/archive-jobs.ts'
import type { FileWorkers, RunningJob } from '../../files/threads/file-workers.ts'
import type { FileJobStep } from '../../files/threads/messages.ts'
import { PIECE_BYTES } from '../../io/fs/file-io.ts'
import type { NixObject } from '../../nix/archives/closure.ts'
import type { BlobStreamer, ChunkConsumer } from '../../nix/archives/nar.ts'

/** Maximum number of buffers that wait for a thread. */
const PIECES_AHEAD = 3

/** Passes an object's NAR to `take`. `pour` supplies the blobs that are large, missing or damaged. */
export type NarAssembler = (
  object: Pick<NixObject, 'entry' | 'nar'>,
  pour: BlobStreamer,
  take: ChunkConsumer,
) => Promise<void>

/** The pool runs a job of a known size on the main thread rather than start another. That suits only small archives. */
const sizeIfSmall = (sizeBytes: number): number | undefined =>
  sizeBytes <= PIECE_BYTES ? sizeBytes : undefined

/** Marks a rejection as handled, for a promise that is awaited later or never. */
export function handled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => undefined)
  return promise
}

/** `blobs` is the store's directory of blobs. */
export const narAssembler =
  (workers: FileWorkers, blobs: string): NarAssembler =>
  async ({ entry, nar }, pour, take) => {
    const job = workers.start('assemble-nar', { entry, blobs }, sizeIfSmall(nar.sizeBytes))
    try {
      let answer: AssembleAnswer = {}
      for (let step = await job.next(); step.kind === 'yield';) {
        const { buffer, length, wanted } = step.yielded
        if (wanted?.kind === 'dir') {
          const listing: Uint8Array[] = []
          await pour(wanted, async (bytes) => void listing.push(Buffer.from(bytes)))
          answer = { ...answer, listing: Buffer.concat(listing) }
        }
        // The thread fills the next buffer while this one is sent.
        const next = handled(job.next(answer))
        if (length > 0) await take(new Uint8Array(buffer, 0, length))
        if (wanted?.kind === 'file') await pour(wanted, take)
        answer = { buffer }
        step = await next
      }
      freeBuffer(answer.buffer)
    } finally {
      await job.stop()
    }
  }

/** Computes the sha256 of a stream, and the CRC-32 of each `PIECE_BYTES`. Calls must not overlap. */
export class StreamHasher implements AsyncDisposable {
  readonly #job: RunningJob<'hash-stream'>
  /** Pending responses of the thread, oldest first. */
  readonly #steps: Promise<FileJobStep<'hash-stream'>>[]
  #buffer = Buffer.allocUnsafeSlow(PIECE_BYTES).buffer
  #length = 0

  constructor(
    workers: FileWorkers,
    options: { readonly expectedBytes: number; readonly wantsChecksums: boolean },
  ) {
    const { expectedBytes, wantsChecksums } = options
    this.#job = workers.start('hash-stream', { wantsChecksums }, sizeIfSmall(expectedBytes))
    this.#steps = [handled(this.#job.next())]
  }

  async add(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.byteLength;) {
      if (this.#length === PIECE_BYTES) {
        this.#send({ isLast: false })
        const step = this.#steps.length > PIECES_AHEAD ? await this.#steps.shift() : undefined
        const spare = step?.kind === 'yield' ? step.yielded.buffer : undefined
        this.#buffer = spare ?? Buffer.allocUnsafeSlow(PIECE_BYTES).buffer
      }
      const slice = bytes.subarray(at, at + PIECE_BYTES - this.#length)
      new Uint8Array(this.#buffer).set(slice, this.#length)
      this.#length += slice.byteLength
      at += slice.byteLength
    }
  }

  async finish(): Promise<HashedStream> {
    this.#send({ isLast: true })
    const steps = await Promise.all(this.#steps)
    for (const step of steps) if (step.kind === 'yield') freeBuffer(step.yielded.buffer)
    const last = steps.at(-1)
    if (last?.kind !== 'result') throw new Error('the hash of a stream was not returned')
    return last.result
  }

  #send({ isLast }: { readonly isLast: boolean }): void {
    const piece = { buffer: this.#buffer, length: this.#length, isLast }
    this.#steps.push(handled(this.#job.next(piece)))
    this.#length = 0
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#job.stop()
  }
}
