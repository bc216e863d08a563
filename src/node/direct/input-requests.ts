/** Asks the client of a job stream for the small inputs that the worker lacks, a thousand in one message. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { INLINE_JOB_BLOBS_MAX, WANTED_BYTES_MAX } from '../../wire/work/job-messages.ts'

/** Larger files, and more bytes than this, are left to downloads, which workers can share among themselves. */
const FILE_BYTES_MAX = 1024 * 1024
const OPEN_BYTES_MAX = 32 * 1024 * 1024
const ANSWER_MS = 60_000

interface Deps {
  readonly clock: Clock
  readonly send: (id: number, refs: BlobRef[]) => void
  /** Never rejects. */
  readonly store: (blobs: readonly Uint8Array[]) => Promise<unknown>
}

interface Batch extends PromiseWithResolvers<void> {
  readonly refs: BlobRef[]
  bytes: number
}

export class InputRequests {
  readonly #deps: Deps
  readonly #unanswered: Batch[] = []
  /** Jobs that start together need the same headers, and share the request for each. */
  readonly #batchOf = new Map<Digest, Batch>()
  #openBytes = 0
  #isClosed = false

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Resolves when the client's answers for job `id` are stored. Some blobs may still be missing then. Never rejects. */
  async ask(id: number, refs: readonly BlobRef[]): Promise<void> {
    if (this.#isClosed) return
    const batches: Batch[] = []
    for (const ref of refs) {
      if (this.#batchOf.has(ref.digest)) continue
      if (ref.size > FILE_BYTES_MAX || this.#openBytes + ref.size > OPEN_BYTES_MAX) continue
      let batch = batches.at(-1)
      if (batch === undefined || !hasRoom(batch, ref))
        batches.push((batch = { ...Promise.withResolvers<void>(), refs: [], bytes: 0 }))
      batch.refs.push(ref)
      batch.bytes += ref.size
      this.#openBytes += ref.size
      this.#batchOf.set(ref.digest, batch)
    }
    this.#unanswered.push(...batches)
    for (const batch of batches) this.#deps.send(id, batch.refs)
    const answers = new Set(refs.flatMap(({ digest }) => this.#batchOf.get(digest)?.promise ?? []))
    await withTimeoutFallback(this.#deps.clock, Promise.all(answers), {
      limitMs: ANSWER_MS,
      late: [],
    })
  }

  /** Takes the answer to the oldest request. Throws MESH0210 if it has more than was asked for. */
  take(blobs: readonly Uint8Array[]): void {
    const [batch] = this.#unanswered
    const bytes = blobs.reduce((sum, { byteLength }) => sum + byteLength, 0)
    if (batch === undefined || bytes > batch.bytes || blobs.length > batch.refs.length)
      throw new MeshError(
        'MESH0210',
        `${blobs.length} inputs with ${bytes} bytes were not asked for`,
      )
    this.#unanswered.shift()
    void this.#deps.store(blobs).then(() => this.#end(batch))
  }

  close(): void {
    this.#isClosed = true
    for (const batch of this.#unanswered.splice(0)) this.#end(batch)
  }

  #end({ refs, bytes, resolve }: Batch): void {
    for (const { digest } of refs) this.#batchOf.delete(digest)
    this.#openBytes -= bytes
    resolve()
  }
}

const hasRoom = ({ refs, bytes }: Batch, { size }: BlobRef): boolean =>
  refs.length < INLINE_JOB_BLOBS_MAX && bytes + size <= WANTED_BYTES_MAX
