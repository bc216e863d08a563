/**
 * Those who dial this node. Each of them may be hostile, members too, so each has its bounds: connections, streams,
 * and how much of this thread's time is spent on what it sends. What it has over them is its own loss alone.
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
import { exactMs, sleep, threadMs, type Clock } from '../../base/clock.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { TimeShares } from './time-shares.ts'
import { Arrivals } from './arrivals.ts'
import type { FrameReading } from './frame-stream.ts'
import { PacedMuxer, type PacedMuxerDeps } from './paced-muxer.ts'

/** One that is not admitted is held for so long, and then tried again: who dials in a loop goes no faster than that. */
const HELD_MS = 2_000
/** Those beyond are sent away at once. */
export const HELD_MAX = 1_000
/** Of one peer; a further one ends its oldest, which it may have lost without a word. */
const CONNECTIONS_PER_PEER_MAX = 8
/** Of this thread's time for one peer: a tenth, and a second at once after a rest. */
const PEER_SHARE = { perSecond: 100, burst: 1_000 }
/** What it may use beyond that for each job that it has finished; it needs a third of that (bench/noop.bench.ts). */
const MS_PER_JOB = 10
/** What it takes to receive a byte, measured in frames of 256 KiB: 1.3 to 1.6 ms/MiB. */
const MS_PER_BYTE = 1.5 / 2 ** 20

export class Guests {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #shares: TimeShares
  readonly #arrivals = new Arrivals<MessageStream>()
  #heldCount = 0
  /** Open streams by protocol and peer. */
  readonly #streams = new Map<string, number>()
  #muxer: PacedMuxer | undefined

  constructor(
    { clock, log }: { readonly clock: Clock; readonly log: Logger },
    options: { readonly weightOf?: ((peerId: string) => number) | undefined },
  ) {
    this.#clock = clock
    this.#log = log
    this.#shares = new TimeShares({ clock, exactMs, threadMs }, PEER_SHARE, options.weightOf)
  }

  /** Decides before the handshake. */
  readonly gater: ConnectionGater = {
    denyInboundConnection: async (connection) => {
      if (this.#admit(connection)) return false
      await this.#hold()
      return !this.#admit(connection)
    },
  }

  async #hold(): Promise<void> {
    if (this.#heldCount >= HELD_MAX) return
    this.#heldCount += 1
    await sleep(this.#clock, HELD_MS)
    this.#heldCount -= 1
  }

  #admit(connection: MultiaddrConnection): boolean {
    if (connection.status !== 'open') return false
    const address = hostOf(connection)
    const isAdmitted = this.#arrivals.admit(connection, address, this.#clock.nowMs(), (slow) =>
      slow.abort(new Error('it took too long, and others want in')),
    )
    if (isAdmitted) connection.addEventListener('close', () => this.#arrivals.left(connection))
    else this.#log.debug({ address }, 'connection not admitted: too many from there')
    return isAdmitted
  }

  paced(deps: Pick<PacedMuxerDeps, 'muxer' | 'makeEvent'>): StreamMuxerFactory {
    const nowMs = (): number => this.#clock.nowMs()
    this.#muxer = new PacedMuxer({ ...deps, shares: this.#shares, nowMs })
    return this.#muxer
  }

  /** A peer was greeted: it came by one stream of bytes, and its own streams will be on the other. */
  welcome(
    peerId: string,
    { arrived, secured }: { readonly arrived: MessageStream; readonly secured: MessageStream },
  ): void {
    this.#arrivals.welcomed(arrived, peerId, this.#clock.nowMs())
    this.#muxer?.pace(secured, peerId)
  }

  /** Of the connections of one peer, oldest first, ends what is over the limit. */
  limit(connections: readonly Connection[]): void {
    const dialled = connections.filter(({ direction }) => direction === 'inbound')
    for (const connection of dialled.slice(0, -CONNECTIONS_PER_PEER_MAX))
      connection.abort(new Error('this peer has dialled again and again'))
  }

  /** False where the peer has so many streams of the protocol already. */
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

  /** The peer has finished jobs for this node: what it says of them is not for its account. */
  worked(peerId: string, jobCount: number): void {
    this.#shares.forgive(peerId, jobCount * MS_PER_JOB)
  }

  /**
   * How the frames of a stream are read: those that a guest sends of its own accord take turns, and what it was
   * asked for is not for its account. Nothing of that for a peer that this node has dialled.
   */
  readingOf({ direction, remotePeer }: Connection, stream: Stream): FrameReading {
    if (direction === 'outbound') return {}
    const peerId = remotePeer.toString()
    return stream.direction === 'inbound'
      ? { nextTurn: (callback) => this.#shares.next(peerId, callback) }
      : { onRead: (sizeBytes) => this.#shares.forgive(peerId, sizeBytes * MS_PER_BYTE) }
  }
}

const hostOf = ({ remoteAddr }: MultiaddrConnection): string =>
  remoteAddr.getComponents().find(({ name }) => name === 'ip4' || name === 'ip6')?.value ?? ''
