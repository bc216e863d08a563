/**
 * Sets up bulk connections. Two nodes exchange their records and a ticket each over their CAS link, and then both dial the
 * other's HTTP port, so it does not matter which of them is behind NAT. The link has authenticated the peer, and its bulk
 * connections end with it.
 */
import type { Socket } from 'node:net'
import type { Transferable } from 'node:worker_threads'
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import { randomId, type Random } from '../../base/random.ts'
import type { CasMessage } from '../../wire/blobs/cas-messages.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { BulkConnection, type RangeServer } from './bulk-connection.ts'
import type { BulkThread } from './bulk-thread.ts'
import type { ConnectionSetup } from './messages.ts'

/** ALPN prefix of a bulk connection; the accepting node's ticket is appended. */
const PROTOCOL = 'mesh-bulk/1/'
/** How long a transfer waits for a bulk connection before falling back to the libp2p link. */
const WAIT_MS = 1_000
/** The wait is repeated while the connection is only late, as when a busy machine starts its thread. */
const WAITS_MAX = 4
/** Delay before retrying a failed connection. Transfers do not wait for retries. */
const RETRY_MS = 30_000
/** Maximum number of connections per link: one per direction, doubled if both ends start at once. */
const CONNECTIONS_MAX = 4

export type BulkMessage = Extract<CasMessage, { type: 'bulk' }>

interface Deps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly thread: BulkThread
  readonly server: RangeServer
  readonly self: () => PeerRecord
  /** Verifies a record, and removes the addresses that this node cannot use. */
  readonly find: (record: PeerRecord) => PeerRecord | undefined
}

interface Link {
  readonly peerId: string
  readonly send: (message: BulkMessage) => void
  readonly onConnection: (connection: BulkConnection) => void
}

export class BulkPeers {
  readonly #deps: Deps
  readonly #byProtocol = new Map<string, BulkPeer>()

  constructor(deps: Deps) {
    this.#deps = deps
  }

  add(link: Link): BulkPeer {
    const ticket = randomId(this.#deps.random, 't')
    const peer = new BulkPeer(this.#deps, link, {
      ticket,
      onEnd: () => this.#byProtocol.delete(PROTOCOL + ticket),
    })
    this.#byProtocol.set(PROTOCOL + ticket, peer)
    return peer
  }

  /** Takes over a paused socket with a buffered ClientHello. Returns false unless its ALPN name has a known ticket. */
  accept(socket: Socket, protocol: string): boolean {
    const peer = this.#byProtocol.get(protocol)
    void peer?.accept(socket, protocol)
    return peer !== undefined
  }
}

export class BulkPeer {
  readonly #deps: Deps
  readonly #link: Link
  readonly #own: { readonly ticket: string; readonly onEnd: () => void }
  readonly #certificate = Promise.withResolvers<Digest | undefined>()
  readonly #all = new Set<BulkConnection>()
  /** Established connections. Outgoing ones come first, because only they receive into a reused buffer. */
  #ready: BulkConnection[] = []
  #attempt:
    | { readonly atMs: number; readonly wait: PromiseWithResolvers<void>; readonly timer: Timer }
    | undefined
  #isEnded = false

  constructor(
    deps: Deps,
    link: Link,
    own: { readonly ticket: string; readonly onEnd: () => void },
  ) {
    this.#deps = deps
    this.#link = link
    this.#own = own
  }

  get current(): BulkConnection | undefined {
    return this.#ready[0]
  }

  /** Returns a bulk connection to the peer, or undefined if none is established in time. */
  async connect(): Promise<BulkConnection | undefined> {
    if (this.current !== undefined || this.#isEnded) return this.current
    if (this.#deps.clock.nowMs() - (this.#attempt?.atMs ?? -RETRY_MS) >= RETRY_MS)
      this.#begin({ isAnswer: false })
    await this.#attempt?.wait.promise
    return this.current
  }

  #begin({ isAnswer }: { readonly isAnswer: boolean }): void {
    const { clock, thread, self } = this.#deps
    const wait = this.#attempt?.wait ?? Promise.withResolvers<void>()
    const timer = this.#attempt?.timer ?? this.#wait(WAITS_MAX)
    this.#attempt = { atMs: clock.nowMs(), wait, timer }
    this.#link.send({ type: 'bulk', record: self(), ticket: this.#own.ticket, isAnswer })
    thread.prepare()
  }

  #wait(count: number): Timer {
    return this.#deps.clock.setTimer(WAIT_MS, () => {
      const attempt = this.#attempt
      const isLate = this.#all.values().some(({ isUnanswered }) => !isUnanswered)
      if (attempt === undefined || !isLate || count === 1) attempt?.wait.resolve()
      else this.#attempt = { ...attempt, timer: this.#wait(count - 1) }
    })
  }

  receive({ record, ticket, isAnswer }: BulkMessage): void {
    const { peerId, tls: certificate, http = null } = this.#deps.find(record) ?? {}
    if (peerId !== this.#link.peerId || certificate === undefined || this.#isEnded) return
    this.#certificate.resolve(certificate)
    if (!isAnswer) this.#begin({ isAnswer: true })
    if (http === null || this.#all.size >= CONNECTIONS_MAX) return
    const { hostname, port, protocol } = new URL(http)
    const place = {
      host: hostname.replace(/^\[|\]$/g, ''),
      port: Number(port || (protocol === 'https:' ? 443 : 80)),
    }
    void this.#open({ ...place, certificate, protocol: PROTOCOL + ticket })
  }

  async accept(socket: Socket, protocol: string): Promise<void> {
    // The peer's connection may arrive before its response on the libp2p link.
    const certificate = await this.#certificate.promise
    if (
      certificate === undefined ||
      this.#isEnded ||
      socket.destroyed ||
      this.#all.size >= CONNECTIONS_MAX
    ) {
      socket.destroy()
      return
    }
    const hello: Buffer = socket.read()
    // Node can transfer only unread sockets to a thread, and the ClientHello was read, so transfer the raw handle.
    const handle: Transferable | null | undefined = Reflect.get(socket, '_handle')
    if (typeof handle !== 'object' || handle === null) {
      // The field is private. Without it, the connection that this node dials or the libp2p link carries the bytes.
      this.#deps.log.warn(
        { peer: this.#link.peerId, node: process.version },
        'this Node.js cannot accept bulk connections: large blobs may be slower',
      )
      socket.destroy()
      return
    }
    const opened = this.#open({ handle, hello: new Uint8Array(hello), certificate, protocol })
    if (Reflect.get(handle, 'fd') < 0) Reflect.set(socket, '_handle', null)
    socket.destroy()
    await opened
  }

  async #open(opening: ConnectionSetup): Promise<void> {
    const { peerId, onConnection } = this.#link
    const connection = new BulkConnection(this.#deps, peerId, opening)
    this.#all.add(connection)
    if (await connection.ready) {
      onConnection(connection)
      this.#ready = 'host' in opening ? [connection, ...this.#ready] : [...this.#ready, connection]
      this.#endAttempt()
    }
    await connection.closed
    this.#all.delete(connection)
    this.#ready = this.#ready.filter((other) => other !== connection)
    this.#deps.log.debug({ peer: peerId, reason: connection.reason }, 'bulk connection ended')
  }

  #endAttempt(): void {
    this.#attempt?.timer.cancel()
    this.#attempt?.wait.resolve()
    this.#attempt = undefined
  }

  close(): void {
    this.#isEnded = true
    this.#own.onEnd()
    this.#certificate.resolve(undefined)
    this.#endAttempt()
    for (const connection of this.#all) connection.close()
  }
}
