/**
 * Per-peer limits on inbound connections, streams and main thread time. Any peer may be hostile, even a member, and
 * exceeding a limit affects only that peer.
 */
import type {
  Connection,
  ConnectionGater,
  MessageStream,
  MultiaddrConnection,
  Stream,
  StreamMuxerFactory,
} from '@libp2p/interface'
import type { Logger } from 'pino'
import { preciseNowMs, sleep, threadCpuMs, type Clock } from '../../base/clock.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { PeerTimeBudgets } from './peer-time-budgets.ts'
import { HandshakeLimiter } from './handshake-limiter.ts'
import type { FrameReadHooks } from './frame-stream.ts'
import { PacedMuxer, type PacedMuxerDeps } from './paced-muxer.ts'

/** How long a rate-limited connection is held before a second admission check. This slows peers that dial in a loop. */
const HELD_MS = 2_000
/** Maximum number of connections delayed by the rate limit; further ones are rejected immediately. */
export const DELAYED_CONNECTIONS_MAX = 1_000
/** Maximum number of inbound connections per peer. The oldest, which may be silently dead, is closed. */
const CONNECTIONS_PER_PEER_MAX = 8
/** Main thread time budget per peer, in milliseconds: 10% of the thread, with a burst of one second. */
const PEER_SHARE = { perSecond: 100, burst: 1_000 }
/** Extra time budget for each job that a peer finishes; three times the measured cost (bench/jobs/noop.bench.ts). */
const MS_PER_JOB = 10
/** CPU cost of receiving a byte. Measured with 256 KiB frames: 1.3 to 1.6 ms/MiB. */
const MS_PER_BYTE = 1.5 / 2 ** 20

export class InboundPeerLimits {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #timeBudgets: PeerTimeBudgets
  readonly #handshakeLimiter = new HandshakeLimiter<MessageStream>()
  #heldCount = 0
  readonly #streams = new Map<string, number>()
  #muxer: PacedMuxer | undefined

  constructor(
    { clock, log }: { readonly clock: Clock; readonly log: Logger },
    options: { readonly weightOf?: ((peerId: string) => number) | undefined },
  ) {
    this.#clock = clock
    this.#log = log
    this.#timeBudgets = new PeerTimeBudgets(
      { clock, exactMs: preciseNowMs, threadMs: threadCpuMs },
      PEER_SHARE,
      options.weightOf,
    )
  }

  /** Admits or denies inbound connections before the handshake. */
  readonly gater: ConnectionGater = {
    denyInboundConnection: async (connection) => {
      if (this.#admit(connection)) return false
      await this.#hold()
      return !this.#admit(connection)
    },
  }

  async #hold(): Promise<void> {
    if (this.#heldCount >= DELAYED_CONNECTIONS_MAX) return
    this.#heldCount += 1
    await sleep(this.#clock, HELD_MS)
    this.#heldCount -= 1
  }

  #admit(connection: MultiaddrConnection): boolean {
    if (connection.status !== 'open') return false
    const address = hostOf(connection)
    const isAdmitted = this.#handshakeLimiter.admit(
      connection,
      address,
      this.#clock.nowMs(),
      (slow) => slow.abort(new Error('it took too long, and others want in')),
    )
    if (isAdmitted)
      connection.addEventListener('close', () => this.#handshakeLimiter.left(connection))
    else this.#log.debug({ address }, 'connection not admitted: too many from there')
    return isAdmitted
  }

  paced(deps: Pick<PacedMuxerDeps, 'muxer' | 'makeEvent'>): StreamMuxerFactory {
    const nowMs = (): number => this.#clock.nowMs()
    this.#muxer = new PacedMuxer({ ...deps, timeBudgets: this.#timeBudgets, nowMs })
    return this.#muxer
  }

  /** Starts pacing an accepted peer. `arrived` is its raw connection and `secured` the encrypted one. */
  welcome(
    peerId: string,
    { arrived, secured }: { readonly arrived: MessageStream; readonly secured: MessageStream },
  ): void {
    this.#handshakeLimiter.welcomed(arrived, peerId, this.#clock.nowMs())
    this.#muxer?.pace(secured, peerId)
  }

  /** Closes a peer's oldest inbound connections above the limit. `connections` must be ordered oldest first. */
  limit(connections: readonly Connection[]): void {
    const dialled = connections.filter(({ direction }) => direction === 'inbound')
    for (const connection of dialled.slice(0, -CONNECTIONS_PER_PEER_MAX))
      connection.abort(new Error('this peer has dialled again and again'))
  }

  /** Registers a stream. Returns false if the peer already has `streamsMax` streams of this protocol. */
  takes(channel: FrameChannel, protocol: string, streamsMax: number): boolean {
    const key = `${protocol} ${channel.remotePeer}`
    const count = this.#streams.get(key) ?? 0
    if (count >= streamsMax) return false
    this.#streams.set(key, count + 1)
    void channel.closed.then(() => {
      const rest = (this.#streams.get(key) ?? 0) - 1
      if (rest > 0) this.#streams.set(key, rest)
      else this.#streams.delete(key)
    })
    return true
  }

  /** Raises the event loop time that the peer's messages may use, for each job that the peer has finished. */
  worked(peerId: string, jobCount: number): void {
    this.#timeBudgets.forgive(peerId, jobCount * MS_PER_JOB)
  }

  /**
   * Returns the read hooks for a stream. Streams that the peer opened are paced; data on streams that this node opened
   * is not charged to the peer. Outbound connections are not limited.
   */
  readingOf({ direction, remotePeer }: Connection, stream: Stream): FrameReadHooks {
    if (direction === 'outbound') return {}
    const peerId = remotePeer.toString()
    return stream.direction === 'inbound'
      ? { nextTurn: (callback) => this.#timeBudgets.next(peerId, callback) }
      : { onRead: (sizeBytes) => this.#timeBudgets.forgive(peerId, sizeBytes * MS_PER_BYTE) }
  }
}

const hostOf = ({ remoteAddr }: MultiaddrConnection): string =>
  remoteAddr.getComponents().find(({ name }) => name === 'ip4' || name === 'ip6')?.value ?? ''
