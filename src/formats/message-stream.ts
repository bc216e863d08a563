/**
 * The messages of a stream of jobs or compiles on a frame channel. A message is compressed and cut into small frames, so that a slow link
 * is not mistaken for a silent peer. The first byte of a frame is its kind, and an empty frame is a heartbeat.
 */
import type { Clock, Timer } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { PieceCompressor, decompressPiece } from './transfer-compression.ts'
import type { FrameChannel } from '../wire/codec/frame-channel.ts'
import { JOB_MESSAGE_BYTES_MAX } from '../wire/work/job-messages.ts'

const KIND = { more: 0, last: 1, lastCompressed: 2 }
const PIECE_BYTES = 60 * 1024
/** Heartbeat interval. Timeouts count local heartbeats, so that a suspended process does not time out its peer. */
const BEAT_MS = 1_000
const SILENT_BEATS_MAX = 6

export type StreamLog = Record<'info' | 'warn', (fields: object, message: string) => void>

interface MessageStreamDeps {
  readonly clock: Clock
  readonly log: StreamLog
  readonly channel: FrameChannel
  /** Whether calls are open. An idle stream has no heartbeats. */
  readonly isBusy: () => boolean
}

export class MessageStream {
  readonly #deps: MessageStreamDeps
  readonly #compressor = new PieceCompressor()
  #pieces: Uint8Array[] = []
  #timer: Timer | undefined
  #silentBeats = 0
  #hasSentSinceBeat = false
  #isClosed = false
  /** Resolves when all queued messages have been sent. */
  sent: Promise<void> = Promise.resolve()
  unsentBytes = 0

  constructor(deps: MessageStreamDeps) {
    this.#deps = deps
  }

  /** Sends a message, preserving order. Never rejects: a failure closes the channel. */
  send(message: Uint8Array): Promise<void> {
    const { channel } = this.#deps
    const packed = this.#compressor.pack(message)
    const bytes = packed ?? message
    const last = packed === undefined ? KIND.last : KIND.lastCompressed
    const sendPieces = async (): Promise<void> => {
      for (let at = 0; at < bytes.byteLength; at += PIECE_BYTES) {
        const kind = at + PIECE_BYTES < bytes.byteLength ? KIND.more : last
        await channel.send(
          Buffer.concat([Uint8Array.of(kind), bytes.subarray(at, at + PIECE_BYTES)]),
        )
      }
      this.unsentBytes -= bytes.byteLength
    }
    this.#watch()
    this.#hasSentSinceBeat = true
    this.unsentBytes += bytes.byteLength
    this.sent = this.sent.then(sendPieces).catch(() => channel.close())
    return this.sent
  }

  /** Passes each message to `take` until the stream ends. Closes the stream if `take` throws. */
  async read(take: (message: Uint8Array) => void): Promise<void> {
    const { channel, log } = this.#deps
    try {
      for (let frame = await channel.receive(); frame; frame = await channel.receive()) {
        this.#silentBeats = 0
        const message = this.#assemble(frame)
        if (message !== undefined) take(message)
        this.#watch()
      }
    } catch (error) {
      log.warn({ err: error, peer: channel.remotePeer }, 'job stream closed after a bad message')
    }
    this.#isClosed = true
    this.#timer?.cancel()
    channel.close()
  }

  #assemble(frame: Uint8Array): Uint8Array | undefined {
    const [kind] = frame
    if (kind === undefined) return undefined
    if (kind > KIND.lastCompressed)
      throw new MeshError('MESH0210', `a frame has the unknown kind ${kind}`)
    if (this.#pieces.length * PIECE_BYTES >= JOB_MESSAGE_BYTES_MAX)
      throw new MeshError('MESH0211', `a message has more than ${this.#pieces.length} frames`)
    this.#pieces.push(frame.subarray(1))
    if (kind === KIND.more) return undefined
    const bytes = Buffer.concat(this.#pieces)
    this.#pieces = []
    return kind === KIND.last ? bytes : decompressPiece(bytes, JOB_MESSAGE_BYTES_MAX)
  }

  get #isBusy(): boolean {
    return !this.#isClosed && (this.#pieces.length > 0 || this.#deps.isBusy())
  }

  #watch(): void {
    if (this.#isBusy) this.#timer ??= this.#deps.clock.setTimer(BEAT_MS, () => this.#beat())
  }

  #beat(): void {
    const { channel, log } = this.#deps
    this.#timer = undefined
    if (!this.#isBusy) this.#silentBeats = 0
    else if (++this.#silentBeats > SILENT_BEATS_MAX) {
      log.info({ peer: channel.remotePeer }, 'job stream closed because the peer is silent')
      channel.close()
    } else {
      if (!this.#hasSentSinceBeat) channel.send(new Uint8Array()).catch(() => channel.close())
      this.#hasSentSinceBeat = false
      this.#watch()
    }
  }
}
