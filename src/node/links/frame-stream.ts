/**
 * A libp2p stream as a frame channel: u32 big-endian length, then the body.
 *
 * libp2p streams have no backpressure of their own in either direction (`onDrain()` resolves once for ever,
 * `for await` buffers without limit), so writing here waits for the `drain` event and reading pauses the
 * stream. libp2p-host.ts makes these; nothing else touches a stream after that.
 */
import assert from 'node:assert/strict'
import type { Stream, StreamMessageEvent } from '@libp2p/interface'
import type { Logger } from 'pino'
import { MeshError, messageOf } from '../../base/errors.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'

const HEAD_BYTES = 4
/**
 * Maximum size of one write, kept small because other streams share the connection. Measured with 256 KiB frames over
 * Noise: 8.2 CPU s/GB, against 9.7 with 64 KiB writes.
 */
const SEND_BYTES_MAX = 256 * 1024
/** Frames are copied into one buffer up to this size. Larger frames are not copied, which would cost 1.5 s/GB. */
const COPY_BYTES_MAX = 64 * 1024
/** Buffered bytes at which reading pauses. Up to one stream window (libp2p-host.ts) may still arrive. */
const READ_HIGH_WATER_BYTES = 1024 * 1024
/** Overhead counted for each buffered frame, so that empty frames are bounded too. */
const FRAME_OVERHEAD_BYTES = 64
/** Initial buffer size for a frame's body, regardless of the length that the peer announces. */
const BODY_FIRST_BYTES = 256 * 1024
/** Send buffer limit, in multiples of the maximum frame size. Exceeding it closes the channel. */
const UNSENT_FRAMES_MAX = 16

interface UnsentFrame {
  readonly frame: Uint8Array
  readonly resolve: () => void
  readonly reject: (error: Error) => void
}

export interface FrameReadHooks {
  /** Calls back when the next frame may be delivered. If absent, frames are delivered immediately. */
  readonly nextTurn?: (callback: () => void) => void
  readonly onRead?: (sizeBytes: number) => void
}

interface FrameStreamDeps extends FrameReadHooks {
  readonly stream: Stream
  readonly log: Logger
  /** Closes the stream's underlying connection. */
  readonly hangUp?: () => void
}

/**
 * Wraps the stream in a channel and takes ownership of it. Incoming frames are buffered until read. Callers must not
 * modify a frame after sending it, since it may not have been copied.
 */
export function frameStream(
  deps: FrameStreamDeps,
  options: { readonly remotePeer: string; readonly frameBytesMax: number },
): FrameChannel {
  return new FrameStream(deps, options)
}

class FrameStream implements FrameChannel {
  readonly remotePeer: string
  readonly closed: Promise<void>
  readonly #settleClosed: () => void
  readonly #stream: Stream
  readonly #hangUp: (() => void) | undefined
  readonly #log: Logger
  readonly #reading: FrameReadHooks
  readonly #frameBytesMax: number

  #isOpen = true

  #unsent: UnsentFrame[] = []
  #unsentBytes = 0
  #isSending = false

  readonly #head = Buffer.alloc(HEAD_BYTES)
  #headBytes = 0
  #body: Buffer | undefined
  #bodyBytes = 0
  #bodyLength = 0

  /** Received frames. Forms a two-stack queue with `#framesReversed`, since shift() is slow on long arrays. */
  #frames: Uint8Array[] = []
  #framesReversed: Uint8Array[] = []
  #framesBytes = 0
  #reader: ((frame: Uint8Array | undefined) => void) | undefined
  #isResuming = false
  /** Whether a frame was already delivered in this peer's time slice, so that the next frame must wait. */
  #hasHadTurn = false

  constructor(
    { stream, log, hangUp, ...reading }: FrameStreamDeps,
    options: { readonly remotePeer: string; readonly frameBytesMax: number },
  ) {
    const { promise, resolve } = Promise.withResolvers<void>()
    this.closed = promise
    this.#settleClosed = resolve
    this.#hangUp = hangUp
    this.remotePeer = options.remotePeer
    this.#frameBytesMax = options.frameBytesMax
    this.#stream = stream
    this.#reading = reading
    this.#log = log.child({
      component: 'frames',
      peer: options.remotePeer,
      protocol: stream.protocol,
    })
    stream.addEventListener('message', this.#onMessage)
    // Channels are never half-open: either event closes both directions.
    stream.addEventListener('remoteCloseWrite', this.#onEnd)
    stream.addEventListener('close', this.#onEnd)
    if (stream.status !== 'open' || stream.remoteWriteStatus === 'closed') this.#onEnd()
  }

  send(frame: Uint8Array): Promise<void> {
    if (!this.#isOpen) return Promise.reject(this.#closedError())
    if (frame.byteLength > this.#frameBytesMax)
      return Promise.reject(
        new Error(
          `a frame of ${frame.byteLength} bytes for ${this.#stream.protocol}, the limit is ${this.#frameBytesMax}`,
        ),
      )
    return new Promise((resolve, reject) => {
      this.#unsent.push({ frame, resolve, reject })
      this.#unsentBytes += HEAD_BYTES + frame.byteLength
      if (this.#unsentBytes > UNSENT_FRAMES_MAX * (HEAD_BYTES + this.#frameBytesMax)) {
        this.#fail('closed a channel whose peer reads too slowly', {
          unsentBytes: this.#unsentBytes,
        })
      } else if (!this.#isSending) {
        this.#isSending = true
        // Defer sending, so that many small frames become one write.
        setImmediate(() => void this.#sendAll())
      }
    })
  }

  receive(): Promise<Uint8Array | undefined> {
    assert(this.#reader === undefined, 'one reader at a time')
    return new Promise((resolve) => {
      this.#reader = resolve
      this.#deliver()
    })
  }

  close(): void {
    this.#frames = []
    this.#framesReversed = []
    this.#framesBytes = 0
    // Discard data that is still buffered in a paused stream.
    this.#stream.removeEventListener('message', this.#onMessage)
    this.#end()
    this.#release()
  }

  hangUp(): void {
    this.close()
    this.#hangUp?.()
  }

  readonly #onMessage = ({ data }: StreamMessageEvent): void => {
    for (const chunk of data instanceof Uint8Array ? [data] : data) if (!this.#parse(chunk)) return
    // Pausing during resume() would be useless: it still extends the peer's send window after this listener returns.
    if (this.#framesBytes >= READ_HIGH_WATER_BYTES && !this.#isResuming) this.#pause()
    this.#deliver()
  }

  /** Parses a chunk into frames. Returns false on a protocol violation. */
  #parse(chunk: Uint8Array): boolean {
    for (let at = 0; at < chunk.byteLength;) {
      if (this.#headBytes < HEAD_BYTES) {
        const slice = chunk.subarray(at, at + HEAD_BYTES - this.#headBytes)
        this.#head.set(slice, this.#headBytes)
        this.#headBytes += slice.byteLength
        at += slice.byteLength
        if (this.#headBytes < HEAD_BYTES) return true
        this.#bodyLength = this.#head.readUInt32BE(0)
        if (this.#bodyLength > this.#frameBytesMax) {
          this.#fail('closed a channel whose peer announced too long a frame', {
            frameBytes: this.#bodyLength,
            frameBytesMax: this.#frameBytesMax,
          })
          return false
        }
        this.#bodyBytes = 0
        this.#body = Buffer.allocUnsafe(Math.min(this.#bodyLength, BODY_FIRST_BYTES))
      }
      const slice = chunk.subarray(at, at + this.#bodyLength - this.#bodyBytes)
      this.#append(slice)
      at += slice.byteLength
      if (this.#bodyBytes === this.#bodyLength) this.#completeFrame()
    }
    return true
  }

  /** Appends to the frame body. The buffer grows with the bytes received, not with the announced length. */
  #append(slice: Uint8Array): void {
    let body = this.#body
    assert(body !== undefined)
    const needed = this.#bodyBytes + slice.byteLength
    if (needed > body.byteLength) {
      const grown = Buffer.allocUnsafe(
        Math.min(this.#bodyLength, Math.max(needed, body.byteLength * 2)),
      )
      grown.set(body.subarray(0, this.#bodyBytes))
      this.#body = body = grown
    }
    body.set(slice, this.#bodyBytes)
    this.#bodyBytes = needed
  }

  #completeFrame(): void {
    assert(this.#body !== undefined)
    this.#frames.push(this.#body)
    this.#framesBytes += this.#bodyLength + FRAME_OVERHEAD_BYTES
    this.#body = undefined
    this.#headBytes = 0
  }

  #deliver(): void {
    const reader = this.#reader
    if (reader === undefined) return
    // Wait for the peer's next time slice, unless only the end of the stream is left to deliver.
    if (this.#hasHadTurn && (this.#isOpen || this.#framesBytes > 0)) return
    if (this.#framesReversed.length === 0) {
      if (this.#frames.length === 0) this.#resume()
      // resume() may have delivered a frame synchronously.
      if (this.#reader === undefined) return
      this.#framesReversed = this.#frames.toReversed()
      this.#frames = []
    }
    const frame = this.#framesReversed.pop()
    if (frame === undefined && this.#isOpen) return
    this.#reader = undefined
    if (frame === undefined) this.#release()
    else {
      this.#framesBytes -= frame.byteLength + FRAME_OVERHEAD_BYTES
      this.#reading.onRead?.(frame.byteLength)
      this.#endTurn()
    }
    reader(frame)
  }

  #endTurn(): void {
    if (this.#reading.nextTurn === undefined) return
    this.#hasHadTurn = true
    this.#reading.nextTurn(() => {
      this.#hasHadTurn = false
      this.#deliver()
    })
  }

  // pause() and resume() throw once the stream is closing.
  #pause(): void {
    if (this.#stream.readStatus === 'readable') this.#stream.pause()
  }

  /** Resumes the stream to drain its buffer, even if it is already closed. */
  #resume(): void {
    if (this.#stream.readStatus !== 'paused') return
    this.#isResuming = true
    try {
      this.#stream.resume()
    } catch (error) {
      // The buffer is drained, but the stream cannot request more data because its connection has closed.
      this.#log.debug({ err: error }, 'reading ended')
      this.#onEnd()
    }
    this.#isResuming = false
    if (this.#framesBytes >= READ_HIGH_WATER_BYTES) this.#pause()
  }

  async #sendAll(): Promise<void> {
    try {
      while (this.#isOpen && this.#unsent.length > 0) {
        const batch = this.#takeBatch()
        try {
          for (const piece of pieces(batch.map(({ frame }) => frame))) {
            this.#stream.send(piece)
            if (this.#stream.writableNeedsDrain) await this.#drained()
          }
        } catch (error) {
          for (const { reject } of batch) reject(this.#closedError(error))
          throw error
        }
        for (const { resolve } of batch) resolve()
      }
    } catch (error) {
      this.#log.debug({ err: error }, 'sending ended')
      this.#onEnd()
    } finally {
      this.#isSending = false
    }
  }

  /** Dequeues the next frame, plus following frames that fit into the same write. */
  #takeBatch(): UnsentFrame[] {
    let count = 0
    let bytes = 0
    for (const { frame } of this.#unsent) {
      bytes += HEAD_BYTES + frame.byteLength
      if (count > 0 && bytes > COPY_BYTES_MAX) break
      count += 1
    }
    const batch = this.#unsent.splice(0, count)
    for (const { frame } of batch) this.#unsentBytes -= HEAD_BYTES + frame.byteLength
    return batch
  }

  /** Resolves when the muxer takes more; rejects when the stream has closed. */
  #drained(): Promise<void> {
    const stream = this.#stream
    return new Promise((resolve, reject) => {
      const check = (): void => {
        const isClosed = stream.writeStatus !== 'writable'
        if (!isClosed && stream.writableNeedsDrain) return
        stream.removeEventListener('drain', later)
        stream.removeEventListener('close', check)
        if (isClosed) reject(this.#closedError())
        else resolve()
      }
      // The stream flushes its buffer in a microtask after `drain`, and may then be full again.
      const later = (): void => queueMicrotask(check)
      stream.addEventListener('drain', later)
      stream.addEventListener('close', check)
      check()
    })
  }

  /** Ends the channel in a microtask, since a last chunk may arrive in the same tick as the close event. */
  readonly #onEnd = (): void => queueMicrotask(() => this.#end())

  /** Closes the channel. Frames already received remain readable. */
  #end(): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    for (const { reject } of this.#unsent.splice(0)) reject(this.#closedError())
    if (this.#stream.readBufferLength === 0) this.#release()
    this.#deliver()
    this.#settleClosed()
  }

  #fail(message: string, observed: Record<string, number>): void {
    this.#log.warn(observed, message)
    this.close()
  }

  /** Resets the stream; `close()` would leave it half-open until the peer closes too. The muxer has all sent data. */
  #release(): void {
    this.#stream.abort(new Error('the channel has ended'))
  }

  #closedError(cause?: unknown): MeshError {
    const why = cause === undefined ? '' : `: ${messageOf(cause)}`
    return new MeshError('MESH0505', `the channel to ${this.remotePeer} is closed${why}`)
  }
}

/** Yields the length-prefixed frames in pieces of at most `SEND_BYTES_MAX`. */
function* pieces(frames: readonly Uint8Array[]): Generator<Uint8Array> {
  const parts = frames.flatMap((frame) => [head(frame.byteLength), frame])
  const bytes = parts.reduce((sum, { byteLength }) => sum + byteLength, 0)
  if (bytes <= COPY_BYTES_MAX) {
    yield Buffer.concat(parts, bytes)
    return
  }
  for (const slice of parts)
    for (let at = 0; at < slice.byteLength; at += SEND_BYTES_MAX)
      yield slice.subarray(at, at + SEND_BYTES_MAX)
}

function head(length: number): Buffer {
  const bytes = Buffer.allocUnsafe(HEAD_BYTES)
  bytes.writeUInt32BE(length)
  return bytes
}
