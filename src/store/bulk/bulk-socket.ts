/** One bulk connection within the bulk thread: its TLS socket, and the frames in both directions. */
import { Socket } from 'node:net'
import { TLSSocket, type SecureContext } from 'node:tls'
import { preciseNowMs, type Clock, type Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import { decompressToScratch } from '../../formats/transfer-compression.ts'
import { fingerprintMismatch, connectByFingerprint } from '../../io/net/fingerprint-tls.ts'
import { STALL_TIMEOUT_MS } from '../fetch/progress.ts'
import { ChunkReceiver } from './chunk-receiver.ts'
import { RateMeter } from './compression.ts'
import {
  DATA_BYTES_MAX,
  decodeRangeRequest,
  encodeRangeRequest,
  FRAME_TYPE,
  frameOf,
  FrameReader,
} from './frames.ts'
import type { ConnectionCommand, ConnectionEvent, ConnectionSetup } from './messages.ts'
import { RangeSender } from './range-sender.ts'

const HANDSHAKE_MS = 10_000
/** A connection that has received nothing and sent nothing for this long is closed. */
const IDLE_MS = 30_000
const TICK_MS = 1_000
/** Silent timer ticks before a connection with open requests closes, early enough to try another route. */
const SILENT_TICKS_MAX = STALL_TIMEOUT_MS / TICK_MS - 1
const REPORT_MS = 100
const RATE_WINDOW_MS = 500
/** Maximum number of messages queued for the main thread before the socket is paused. */
const UNCONSUMED_MAX = 16
/** Shared by all sockets: TLS delivers one record at a time, and each is consumed before the next read. */
const readBuffer = Buffer.allocUnsafeSlow(64 * 1024)

interface Deps {
  readonly clock: Clock
  readonly secureContext: SecureContext
  readonly emit: (event: ConnectionEvent) => void
  /** The sum of `bytesPerS` of the other connections. */
  readonly othersBytesPerS: () => number
}

export class BulkSocket {
  readonly #deps: Deps
  readonly #socket: TLSSocket
  readonly #sender: RangeSender
  readonly #receiver: ChunkReceiver
  readonly #reader = new FrameReader((type, request, body) => this.#onFrame(type, request, body))
  readonly #rate = new RateMeter(RATE_WINDOW_MS)
  #state: 'handshake' | 'open' | 'closed' = 'handshake'
  #isSending = false
  #unconsumedCount = 0
  #silentTicks = 0
  #activeAtMs = preciseNowMs()
  #measuredAtMs = 0
  #reportedAtMs = 0
  #timer: Timer

  constructor(deps: Deps, opening: ConnectionSetup) {
    this.#deps = deps
    this.#sender = new RangeSender(deps.emit)
    this.#receiver = new ChunkReceiver(deps.emit)
    this.#socket = this.#open(opening)
      .on('error', (error) => this.#close(messageOf(error)))
      .on('close', () => this.#close('the connection ended'))
      .once('secure', () => {
        const fault = fingerprintMismatch(this.#socket, opening.certificate)
        if (fault !== undefined) return this.#close(fault)
        this.#state = 'open'
        deps.emit({ type: 'ready' })
      })
    this.#timer = deps.clock.setTimer(TICK_MS, () => this.#tick())
  }

  /** Network throughput of this connection, measured while requests are open. */
  get bytesPerS(): number {
    return this.#receiver.isBusy ? this.#rate.bytesPerS : 0
  }

  #open(opening: ConnectionSetup): TLSSocket {
    const { secureContext } = this.#deps
    const ALPNProtocols = [opening.protocol]
    if ('host' in opening) {
      const callback = (count: number): boolean => {
        this.#onBytes(readBuffer, count)
        return true
      }
      const { host, port } = opening
      this.#deps.emit({ type: 'dialing' })
      return connectByFingerprint({
        host,
        port,
        secureContext,
        ALPNProtocols,
        onread: { buffer: readBuffer, callback },
      }).once('connect', () => this.#deps.emit({ type: 'connected' }))
    }
    // Node's type definitions lack the `handle` option.
    const adopted: object = { handle: opening.handle }
    const raw = new Socket(adopted).on('error', (error) => this.#close(error.message))
    raw.unshift(opening.hello)
    const options = { isServer: true, requestCert: true, rejectUnauthorized: false }
    return new TLSSocket(raw, { ...options, secureContext, ALPNProtocols }).on(
      'data',
      (bytes: Buffer) => this.#onBytes(bytes, bytes.byteLength),
    )
  }

  run(command: ConnectionCommand): void {
    switch (command.type) {
      case 'get':
        return this.#get(command)
      case 'cancel':
        this.#socket.write(frameOf(FRAME_TYPE.cancel, command.request))
        return this.#receiver.end(command.request, { kind: 'failed', message: 'was cancelled' })
      case 'grant':
        this.#sender.grant(command.request, command.path)
        return this.#sendNext()
      case 'send':
        this.#socket.write(frameOf(FRAME_TYPE.message, 0, command.frame), () => {
          this.#activeAtMs = preciseNowMs()
          this.#deps.emit({ type: 'sent' })
        })
        return
      case 'consumed':
        if ((this.#unconsumedCount -= 1) === UNCONSUMED_MAX - 1) this.#socket.resume()
        return
      case 'close':
        this.#close('the connection was closed here')
    }
  }

  #get({ request, digest, chunks, file }: Extract<ConnectionCommand, { type: 'get' }>): void {
    if (!this.#receiver.isBusy) this.#measuredAtMs = this.#reportedAtMs = preciseNowMs()
    this.#receiver.add(request, { digest, chunks, file })
    const offset = chunks[0]?.offset ?? 0
    const length = chunks.reduce((sum, chunk) => sum + chunk.length, 0)
    const bytesPerS = this.bytesPerS + this.#deps.othersBytesPerS()
    this.#socket.write(
      frameOf(FRAME_TYPE.get, request, encodeRangeRequest({ digest, offset, length, bytesPerS })),
    )
  }

  #onBytes(bytes: Buffer, count: number): void {
    if (this.#state !== 'open') return
    this.#silentTicks = 0
    this.#activeAtMs = preciseNowMs()
    try {
      this.#reader.add(bytes, count)
    } catch (error) {
      this.#close(`the peer broke the protocol: ${messageOf(error)}`)
    }
    if (this.#activeAtMs - this.#reportedAtMs < REPORT_MS) return
    this.#reportedAtMs = this.#activeAtMs
    this.#receiver.reportAll(this.#reader.receiving)
  }

  #onFrame(type: number, request: number, body: Buffer): void {
    switch (type) {
      case FRAME_TYPE.get:
        return this.#sender.add(request, decodeRangeRequest(body))
      case FRAME_TYPE.cancel:
        return this.#sender.cancel(request)
      case FRAME_TYPE.refusal:
        return this.#receiver.end(request, { kind: 'refused' })
      case FRAME_TYPE.data:
      case FRAME_TYPE.compressed:
        this.#rate.add(body.byteLength, this.#activeAtMs - this.#measuredAtMs)
        this.#measuredAtMs = this.#activeAtMs
        return type === FRAME_TYPE.data
          ? this.#receiver.take(request, body)
          : this.#takeCompressed(request, body)
      case FRAME_TYPE.message:
        if ((this.#unconsumedCount += 1) === UNCONSUMED_MAX) this.#socket.pause()
        return this.#deps.emit({ type: 'message', frame: new Uint8Array(body) })
      default:
      // A `wait` frame is only a keep-alive. Unknown frame types come from newer versions, and are ignored.
    }
  }

  #takeCompressed(request: number, body: Buffer): void {
    using piece = decompressToScratch(body, DATA_BYTES_MAX)
    this.#receiver.take(request, piece.bytes)
  }

  /** One frame is written at a time. The kernel's buffer keeps the link busy meanwhile. */
  #sendNext(): void {
    const frame = this.#isSending ? undefined : this.#sender.nextFrame()
    if (frame === undefined) return
    this.#isSending = true
    this.#socket.write(frame, () => {
      this.#isSending = false
      this.#activeAtMs = preciseNowMs()
      this.#sendNext()
    })
  }

  #tick(): void {
    if (this.#receiver.isBusy && (this.#silentTicks += 1) >= SILENT_TICKS_MAX)
      return this.#close('the peer does not answer its requests')
    const limitMs = this.#state === 'open' ? IDLE_MS : HANDSHAKE_MS
    // Send a keep-alive, since the store may have to hash a large blob before it serves a range.
    if (this.#sender.isBusy && !this.#isSending) this.#socket.write(frameOf(FRAME_TYPE.wait, 0))
    else if (preciseNowMs() - this.#activeAtMs >= limitMs)
      return this.#close(`the connection was silent for ${limitMs / 1000} s`)
    this.#timer = this.#deps.clock.setTimer(TICK_MS, () => this.#tick())
  }

  #close(reason: string): void {
    if (this.#state === 'closed') return
    this.#state = 'closed'
    this.#timer.cancel()
    this.#socket.destroy()
    this.#sender.close()
    this.#receiver.close(reason)
    this.#deps.emit({ type: 'closed', reason })
  }
}
