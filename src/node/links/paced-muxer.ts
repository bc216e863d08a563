/**
 * A muxer that reads from an inbound peer only while the peer has main thread time left in its budget. Beyond that, the
 * whole connection is paused and then processed in small pieces, since a few bytes can cause a lot of work.
 */
import type {
  MessageStream,
  StreamMessageEvent,
  StreamMuxer,
  StreamMuxerFactory,
} from '@libp2p/interface'
import type { PeerTimeBudgets } from './peer-time-budgets.ts'

/** Bytes processed per event loop turn for a peer that has exceeded its budget. */
const PIECE_BYTES = 4 * 1024
/** How long a peer may keep sending without reading before it is disconnected, since responses pile up in memory. */
const DEAF_MS_MAX = 60_000

export interface PacedMuxerDeps {
  readonly nowMs: () => number
  readonly muxer: StreamMuxerFactory
  readonly timeBudgets: PeerTimeBudgets
  /** Creates a libp2p message event. Injected so that this file does not load libp2p. */
  readonly makeEvent: (data: StreamMessageEvent['data']) => StreamMessageEvent
}

export class PacedMuxer implements StreamMuxerFactory {
  readonly protocol: string
  readonly #deps: PacedMuxerDeps
  readonly #peers = new WeakMap<MessageStream, string>()

  constructor(deps: PacedMuxerDeps) {
    this.protocol = deps.muxer.protocol
    this.#deps = deps
  }

  /** Charges the connection's traffic to the peer. Must be called before the connection's muxer is created. */
  pace(connection: MessageStream, peerId: string): void {
    this.#peers.set(connection, peerId)
  }

  createStreamMuxer(connection: MessageStream): StreamMuxer {
    const peerId = this.#peers.get(connection)
    // Start pacing first, so that its message listener runs before the muxer's.
    if (peerId !== undefined) new PacedConnection(this.#deps, connection, peerId).start()
    return this.#deps.muxer.createStreamMuxer(connection)
  }
}

class PacedConnection {
  readonly #deps: PacedMuxerDeps
  readonly #connection: MessageStream
  readonly #peerId: string
  #waiting: Uint8Array[] = []
  #isPassingOn = false
  #deafSinceMs: number | undefined

  constructor(deps: PacedMuxerDeps, connection: MessageStream, peerId: string) {
    this.#deps = deps
    this.#connection = connection
    this.#peerId = peerId
  }

  start(): void {
    this.#connection.addEventListener('message', (event) => this.#hear(event))
    this.#connection.addEventListener('drain', () => {
      this.#deafSinceMs = undefined
    })
  }

  #hear(event: StreamMessageEvent): void {
    if (this.#isPassingOn) return
    const { timeBudgets, nowMs } = this.#deps
    if (this.#connection.writableNeedsDrain) {
      this.#deafSinceMs ??= nowMs()
      if (nowMs() - this.#deafSinceMs > DEAF_MS_MAX)
        this.#connection.abort(new Error('the peer does not read'))
    }
    const isFirst = this.#waiting.length === 0
    if (isFirst && timeBudgets.waitMs(this.#peerId) === 0) {
      timeBudgets.begin(this.#peerId)
      return
    }
    event.stopImmediatePropagation()
    this.#waiting.push(event.data.subarray())
    if (!isFirst) return
    this.#whileOpen(() => this.#connection.pause())
    this.#later()
  }

  #later(): void {
    this.#deps.timeBudgets.next(this.#peerId, () => this.#passOn())
  }

  #passOn(): void {
    // Drop the buffered data if the connection, and with it every stream, has closed.
    if (this.#connection.status !== 'open') return
    const [first = new Uint8Array(), ...rest] = this.#waiting
    const left = first.subarray(PIECE_BYTES)
    this.#waiting = left.byteLength === 0 ? rest : [left, ...rest]
    this.#isPassingOn = true
    this.#connection.dispatchEvent(this.#deps.makeEvent(first.subarray(0, PIECE_BYTES)))
    this.#isPassingOn = false
    if (this.#waiting.length > 0) this.#later()
    else this.#whileOpen(() => this.#connection.resume())
  }

  /** Pauses or resumes the connection, ignoring the error that libp2p throws without warning if it is closing. */
  #whileOpen(change: () => void): void {
    try {
      change()
    } catch (error) {
      this.#connection.log('connection was not paced: %e', error)
    }
  }
}
