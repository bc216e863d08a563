/** The half of a bulk connection that answers requests, from files that the main thread names. */
import { closeSync, constants, openSync, readSync } from 'node:fs'
import { MeshError } from '../../base/errors.ts'
import { freeBuffer } from '../../base/scratch-buffer.ts'
import { Compressor } from './compression.ts'
import {
  DATA_BYTES_MAX,
  FRAME_TYPE,
  frameOf,
  FRAME_HEADER_BYTES,
  writeFrameHeader,
  type RangeRequest,
} from './frames.ts'
import type { ConnectionEvent } from './messages.ts'

/** Maximum number of open requests per peer; a peer that exceeds it is disconnected. */
const REQUESTS_MAX = 128

interface Answer {
  readonly get: RangeRequest
  /** Whether the main thread has granted or refused the request. */
  isDecided: boolean
  file: number | undefined
  sentBytes: number
  isCancelled: boolean
}

export class RangeSender {
  readonly #emit: (event: ConnectionEvent) => void
  readonly #compressor = new Compressor()
  /** Ranges are sent in the order of their requests. */
  readonly #answers = new Map<number, Answer>()
  #buffer: Buffer | undefined
  #linkBytesPerS = 0

  constructor(emit: (event: ConnectionEvent) => void) {
    this.#emit = emit
  }

  get isBusy(): boolean {
    return this.#answers.size > 0
  }

  /** Queues a peer's range request. Throws MESH0210 for a protocol violation. */
  add(request: number, get: RangeRequest): void {
    if (this.#answers.size >= REQUESTS_MAX || this.#answers.has(request))
      throw new MeshError(
        'MESH0210',
        `more than ${REQUESTS_MAX} requests are open, or one is repeated`,
      )
    this.#answers.set(request, {
      get,
      isDecided: false,
      file: undefined,
      sentBytes: 0,
      isCancelled: false,
    })
    this.#linkBytesPerS = get.bytesPerS
    this.#emit({ type: 'asked', request, range: get })
  }

  grant(request: number, path: string | undefined): void {
    const answer = this.#answers.get(request)
    if (answer === undefined) return
    answer.isDecided = true
    if (answer.isCancelled) return this.#end(request, answer)
    try {
      // The file is opened at once, since a partial blob is renamed when it is complete.
      if (path !== undefined)
        answer.file = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW)
    } catch {
      // The blob was evicted; `nextFrame` will refuse the request.
    }
  }

  /** Cancels a request. It counts as open until the main thread decides on it, so a peer cannot flood that thread. */
  cancel(request: number): void {
    const answer = this.#answers.get(request)
    if (answer === undefined) return
    answer.isCancelled = true
    if (answer.isDecided) this.#end(request, answer)
  }

  /** Returns the next frame to send, which is valid until the next call. */
  nextFrame(): Buffer | undefined {
    const [request, answer] = this.#answers.entries().find(([, { isDecided }]) => isDecided) ?? []
    if (request === undefined || answer === undefined) return undefined
    const buffer = (this.#buffer ??= Buffer.allocUnsafeSlow(FRAME_HEADER_BYTES + DATA_BYTES_MAX))
    const count = readPiece(answer, buffer)
    answer.sentBytes += count
    if (count === 0 || answer.sentBytes === answer.get.length) this.#end(request, answer)
    if (count === 0) return frameOf(FRAME_TYPE.refusal, request)
    const frame = buffer.subarray(0, FRAME_HEADER_BYTES + count)
    const compressed = this.#compressor.compress(
      frame.subarray(FRAME_HEADER_BYTES),
      this.#linkBytesPerS,
    )
    if (compressed === undefined) return writeFrameHeader(frame, FRAME_TYPE.data, request)
    frame.set(compressed, FRAME_HEADER_BYTES)
    const shortened = frame.subarray(0, FRAME_HEADER_BYTES + compressed.byteLength)
    freeBuffer(compressed.buffer)
    return writeFrameHeader(shortened, FRAME_TYPE.compressed, request)
  }

  close(): void {
    for (const [request, answer] of this.#answers) this.#end(request, answer)
  }

  #end(request: number, { get, file, sentBytes }: Answer): void {
    this.#answers.delete(request)
    if (file !== undefined) closeSync(file)
    if (sentBytes > 0) this.#emit({ type: 'served', range: { ...get, length: sentBytes } })
  }
}

/** Reads the range's next bytes into `buffer` and returns their count; 0 if the file is short or unreadable. */
function readPiece({ get, file, sentBytes }: Answer, buffer: Buffer): number {
  const length = Math.min(DATA_BYTES_MAX, get.length - sentBytes)
  try {
    return file === undefined
      ? 0
      : readSync(file, buffer, FRAME_HEADER_BYTES, length, get.offset + sentBytes)
  } catch {
    return 0
  }
}
