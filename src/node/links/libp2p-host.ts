/**
 * The only user of libp2p: listens, dials, admits peers, and turns streams into frame channels.
 *
 * libp2p gives authenticated, encrypted, multiplexed connections and nothing else: no discovery, no
 * identify, no monitor. Its import costs most of a second, so openLibp2pHost loads it and nothing else does.
 */
import { existsSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'
import type { Connection, Libp2p, Listener, PeerId, Stream } from '@libp2p/interface'
import type { Multiaddr } from '@multiformats/multiaddr'
import type { Logger } from 'pino'
import { deadline, sleep, type Clock } from '../../base/clock.ts'
import { connectErrorText } from '../../base/connect-error-text.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { allPids } from '../../proc/process-stat.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { publicKeyBytes, signerOfSeed } from '../../wire/core/signature.ts'
import { isIpv6LinkLocal } from '../config/config-values.ts'
import { withFewerWindowUpdates } from './fewer-packets.ts'
import { frameStream } from './frame-stream.ts'
import { HandshakeEncrypter, type HandshakeHandler } from './handshake-encrypter.ts'
import { PENDING_HANDSHAKES_MAX } from './handshake-limiter.ts'
import { InboundPeerLimits, DELAYED_CONNECTIONS_MAX } from './inbound-peer-limits.ts'
import { AddressLossMonitor, ownAddresses } from './address-loss-monitor.ts'

/** How long the listen addresses are cached. */
const ADDRESSES_MS = 2_000
/** Timeout for dialling one address, including TCP, Noise and muxer setup. */
const DIAL_MS_MAX = 5_000
/** Timeout for opening a stream on an existing connection, after which the connection counts as dead. */
const STREAM_MS_MAX = 5_000
const HANG_UP_MS_MAX = 1_000
/** Maximum number of outbound streams per protocol and connection. libp2p silently resets any beyond it. */
const OUTBOUND_STREAMS_MAX = 64
/** Raises libp2p's default of 5 connections per second and host, which rejects nodes behind one NAT after a restart. */
const INBOUND_PER_HOST_PER_SECOND_MAX = 200
/** Maximum number of inbound streams per connection, including streams whose protocol is not yet negotiated. */
const INBOUND_STREAMS_MAX = 256
/**
 * Maximum stream window; yamux starts at 256 KiB. Must stay below the read buffer size, or a paused stream is reset. A
 * stream moves at most one window per round trip: 20 MB/s at 50 ms.
 */
const STREAM_WINDOW_BYTES_MAX = 1024 * 1024
const READ_BUFFER_BYTES_MAX = 4 * 1024 * 1024

export interface Host extends AsyncDisposable {
  readonly peerId: string
  /** Returns the listen multiaddrs, each ending in /p2p/<id>. */
  listenAddresses(): readonly string[]
  /**
   * Passes each inbound stream of the protocol to `accept`, which takes ownership. A peer may have `streamsMax`
   * streams. With `isOnlyOne`, a new stream means that the peer has lost its older connections, which are closed.
   */
  handle(
    protocol: string,
    options: HandleOptions,
    accept: (channel: FrameChannel) => void,
  ): Promise<void>
  /**
   * Opens a channel over any existing connection to the peer, or else dials the addresses in turn. Throws MESH0110 to
   * MESH0123 if either end rejects the other, and otherwise MESH0120 with the error for each address.
   */
  open(
    target: { readonly peerId?: string; readonly addresses: readonly string[] },
    protocol: string,
    options: { readonly frameBytesMax: number; readonly signal: AbortSignal },
  ): Promise<FrameChannel>
  isConnected(peerId: string): boolean
  /** Raises the event loop time that the peer's messages may use, for each job that the peer has finished. */
  worked(peerId: string, jobCount: number): void
  hangUp(peerId: string): Promise<void>
  /** Aborts all connections with the peer without a graceful close, for a peer that may be unresponsive. */
  cut(peerId: string): void
  /** Closes connections whose peer is no longer admitted or whose local address is gone. Call on each heartbeat. */
  beat(): void
}

export interface Libp2pHostOptions {
  /** 32-byte seed of the Ed25519 key that is the node's identity. */
  readonly privateKeySeed: Uint8Array
  /** Multiaddrs to listen on; empty for a node that only dials. */
  readonly listen: readonly string[]
  /** Authorizes every inbound and outbound connection before any stream is opened. */
  readonly handshakeHandler: HandshakeHandler
  readonly connectionsMax: number
  /** Returns whether a previously accepted peer is still admitted. Defaults to true. */
  readonly isWelcome?: (peerId: string) => boolean
  /** Returns the multiplier for a peer's share of this node's time. Defaults to 1. */
  readonly weightOf?: (peerId: string) => number
}

interface HostDeps {
  readonly log: Logger
  readonly clock: Clock
  /** Returns the local IP addresses. Defaults to reading the network interfaces. */
  readonly ownAddresses?: () => readonly string[]
}

/** Concatenates the seed and the public key, which libp2p would take 100 ms to derive in JavaScript. */
const rawKeyOf = (seed: Uint8Array): Uint8Array =>
  new Uint8Array(Buffer.concat([seed, publicKeyBytes(signerOfSeed(seed).peerId)]))

/** Throws MESH0103 when an address is taken, MESH0104 for one that cannot be listened on. */
export async function openLibp2pHost(deps: HostDeps, options: Libp2pHostOptions): Promise<Host> {
  const [
    { createLibp2p },
    { tcp },
    { noise },
    { yamux },
    { privateKeyFromRaw },
    { peerIdFromString },
    { multiaddr },
    { lpStream },
    { StreamMessageEvent },
  ] = await Promise.all([
    import('libp2p'),
    import('@libp2p/tcp'),
    import('@chainsafe/libp2p-noise'),
    import('@libp2p/yamux'),
    import('@libp2p/crypto/keys'),
    import('@libp2p/peer-id'),
    import('@multiformats/multiaddr'),
    import('@libp2p/utils'),
    import('@libp2p/interface'),
  ])
  const log = deps.log.child({ part: 'host' })
  const refusals = new Refusals()
  const inboundLimits = new InboundPeerLimits({ clock: deps.clock, log }, options)
  const lostAddresses = new AddressLossMonitor({ ownAddresses, ...deps })
  const encrypter = noise()
  const listen = options.listen.map((address) => parse(multiaddr, address, 'MESH0104'))
  const node = await createLibp2p({
    start: false,
    privateKey: privateKeyFromRaw(rawKeyOf(options.privateKeySeed)),
    addresses: { listen: listen.map(String) },
    transports: [tcp()],
    connectionEncrypters: [
      (components) =>
        new HandshakeEncrypter({
          noise: encrypter(components),
          lpStream,
          handshakeHandler: options.handshakeHandler,
          onConnection: (connection) => lostAddresses.add(connection),
          onRefused: (error) => refusals.add(error),
          onWelcome: (peerId, by) => inboundLimits.welcome(peerId, by),
          sleep: (ms) => sleep(deps.clock, ms),
        }),
    ],
    streamMuxers: [
      () =>
        inboundLimits.paced({
          muxer: withFewerWindowUpdates(
            yamux({
              maxInboundStreams: INBOUND_STREAMS_MAX,
              streamOptions: {
                maxStreamWindowSize: STREAM_WINDOW_BYTES_MAX,
                maxReadBufferLength: READ_BUFFER_BYTES_MAX,
              },
            })(),
          ),
          makeEvent: (data) => new StreamMessageEvent(data),
        }),
    ],
    connectionGater: inboundLimits.gater,
    // The monitor opens a stream per connection every 10 s, and our protocols have their own heartbeats.
    connectionMonitor: { enabled: false },
    connectionManager: {
      maxConnections: options.connectionsMax,
      // Set above the limits in `InboundPeerLimits`: libp2p would reject the newest connections and keep the stalled ones.
      maxIncomingPendingConnections: 2 * (PENDING_HANDSHAKES_MAX + DELAYED_CONNECTIONS_MAX),
      inboundConnectionThreshold: INBOUND_PER_HOST_PER_SECOND_MAX,
    },
  })
  // Not getMultiaddrs(): that withholds public addresses until other peers have confirmed them.
  const listeners: Listener[] = []
  node.addEventListener('transport:listening', ({ detail }) => listeners.push(detail))
  node.addEventListener('connection:open', ({ detail }) =>
    inboundLimits.limit(node.getConnections(detail.remotePeer)),
  )
  try {
    await node.start()
  } catch (error) {
    await node.stop()
    throw listenError(error, options.listen)
  }
  const host = new Libp2pHost({
    ...deps,
    log,
    node,
    multiaddr,
    peerIdFromString,
    listeners,
    refusals,
    inboundLimits,
    lostAddresses,
    isWelcome: options.isWelcome ?? (() => true),
  })
  // libp2p silently ignores a failed IPv6 listener if IPv4 works, so check that all listeners started.
  if (listeners.length < listen.length)
    log.warn(
      { wanted: listen.map(String), addresses: host.listenAddresses() },
      'host does not listen on every address',
    )
  log.info({ peer: host.peerId, addresses: host.listenAddresses() }, 'host opened')
  return host
}

/** Returns an error's message. libp2p may reject with a close event, whose `error` field has the cause. */
function reasonOf(error: unknown): string {
  if (!(error instanceof Event)) return messageOf(error)
  return 'error' in error && error.error instanceof Error
    ? error.error.message
    : 'the connection was closed'
}

type ParseMultiaddr = (address: string) => Multiaddr

function parse(
  multiaddr: ParseMultiaddr,
  address: string,
  code: 'MESH0104' | 'MESH0120',
): Multiaddr {
  const [, , host = ''] = address.split('/')
  if (isIpv6LinkLocal(host))
    throw new MeshError(code, `${host} is a link-local address, which nodes cannot use`, {
      where: address,
      hints: ['take another one of that machine: `ip address` lists them with "scope global"'],
    })
  try {
    return multiaddr(address)
  } catch (error) {
    throw new MeshError(code, `"${address}" is not a multiaddr: ${messageOf(error)}`, {
      cause: error,
      hints: ['write it like /ip4/192.0.2.7/tcp/7421 or /dns4/build.example.org/tcp/7421'],
    })
  }
}

/** Maximum number of handshake errors remembered across all dials. */
const REFUSALS_MAX = 256

/** Handshake errors of outbound connections, keyed by message, since libp2p passes on only the message. */
class Refusals {
  readonly #errors = new BoundedMap<string, MeshError>(REFUSALS_MAX)

  add(error: MeshError): void {
    this.#errors.set(error.message, error)
  }

  find(error: unknown): MeshError | undefined {
    return this.#errors.get(messageOf(error))
  }
}

class Libp2pHost implements Host {
  readonly peerId: string
  readonly #node: Libp2p
  readonly #multiaddr: ParseMultiaddr
  readonly #listeners: readonly Listener[]
  readonly #log: Logger
  readonly #clock: Clock
  readonly #peerIdFromString: (text: string) => PeerId
  readonly #refusals: Refusals
  readonly #inboundLimits: InboundPeerLimits
  readonly #lostAddresses: AddressLossMonitor
  readonly #isWelcome: (peerId: string) => boolean
  #addresses: { readonly atMs: number; readonly all: readonly string[] } | undefined

  constructor(
    deps: HostDeps & {
      readonly node: Libp2p
      readonly multiaddr: ParseMultiaddr
      readonly peerIdFromString: (text: string) => PeerId
      readonly listeners: readonly Listener[]
      readonly refusals: Refusals
      readonly inboundLimits: InboundPeerLimits
      readonly lostAddresses: AddressLossMonitor
      readonly isWelcome: (peerId: string) => boolean
    },
  ) {
    this.peerId = deps.node.peerId.toString()
    this.#node = deps.node
    this.#multiaddr = deps.multiaddr
    this.#listeners = deps.listeners
    this.#log = deps.log
    this.#clock = deps.clock
    this.#peerIdFromString = deps.peerIdFromString
    this.#refusals = deps.refusals
    this.#inboundLimits = deps.inboundLimits
    this.#lostAddresses = deps.lostAddresses
    this.#isWelcome = deps.isWelcome
  }

  /** Returns cached addresses: every message to a peer includes them, and listing the interfaces is slow. */
  listenAddresses(): readonly string[] {
    const nowMs = this.#clock.nowMs()
    if (this.#addresses === undefined || nowMs - this.#addresses.atMs > ADDRESSES_MS)
      this.#addresses = {
        atMs: nowMs,
        all: this.#listeners
          .flatMap((listener) => listener.getAddrs())
          .map((address) => `${address.toString()}/p2p/${this.peerId}`),
      }
    return this.#addresses.all
  }

  async handle(
    protocol: string,
    options: HandleOptions,
    accept: (channel: FrameChannel) => void,
  ): Promise<void> {
    await this.#node.handle(
      protocol,
      (stream, connection) => {
        // The peer's membership may have ended since its handshake.
        if (!this.#isWelcome(connection.remotePeer.toString())) {
          connection.abort(new Error('the peer does not belong here any more'))
          return
        }
        if (options.isOnlyOne === true) this.#endOlderThan(connection)
        const channel = this.#channel(stream, connection, options.frameBytesMax)
        if (this.#inboundLimits.takes(channel, protocol, options.streamsMax)) accept(channel)
        else channel.close()
      },
      { maxInboundStreams: options.streamsMax, maxOutboundStreams: OUTBOUND_STREAMS_MAX },
    )
  }

  async open(
    target: { readonly peerId?: string; readonly addresses: readonly string[] },
    protocol: string,
    options: { readonly frameBytesMax: number; readonly signal: AbortSignal },
  ): Promise<FrameChannel> {
    const failures: MeshError[] = []
    const attempt = async (
      where: string,
      open: () => Promise<FrameChannel | undefined>,
    ): Promise<FrameChannel | undefined> => {
      options.signal.throwIfAborted()
      try {
        return await open()
      } catch (error) {
        options.signal.throwIfAborted()
        failures.push(
          error instanceof MeshError
            ? error
            : new MeshError('MESH0120', `${where}: ${connectErrorText(error, where)}`, {
                where,
                cause: error,
              }),
        )
        return undefined
      }
    }
    const { peerId } = target
    if (peerId !== undefined) {
      const channel = await attempt(peerId, () => this.#openExisting(peerId, protocol, options))
      if (channel !== undefined) return channel
    }
    for (const address of target.addresses) {
      const channel = await attempt(address, () => this.#openAt(address, peerId, protocol, options))
      if (channel !== undefined) return channel
    }
    throw bestOf(failures, peerId ?? 'the node')
  }

  isConnected(peerId: string): boolean {
    return this.#connections(peerId).length > 0
  }

  worked(peerId: string, jobCount: number): void {
    this.#inboundLimits.worked(peerId, jobCount)
  }

  async hangUp(peerId: string): Promise<void> {
    await Promise.all(
      this.#connections(peerId).map((connection) => this.#closeConnection(connection)),
    )
  }

  cut(peerId: string): void {
    for (const connection of this.#connections(peerId))
      connection.abort(new Error('the peer is given up'))
  }

  beat(): void {
    this.#lostAddresses.look()
    const peers = new Set(this.#node.getConnections().map(({ remotePeer }) => String(remotePeer)))
    for (const peer of peers) {
      if (this.#isWelcome(peer)) continue
      this.#log.info({ peer }, 'peer is not welcome any more')
      void this.hangUp(peer)
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#node.stop()
    this.#log.info('host closed')
  }

  #connections(peerId: string): Connection[] {
    // A connection that is closing stays listed until its socket has closed.
    return this.#node
      .getConnections(this.#peerIdFromString(peerId))
      .filter(({ status }) => status === 'open')
  }

  /**
   * Closes a peer's older inbound connections. A peer uses its first working connection, so a stream on a newer one
   * means that the older ones are dead and requests on them would hang.
   */
  #endOlderThan({ remotePeer, direction, timeline }: Connection): void {
    if (direction === 'outbound') return
    for (const older of this.#connections(remotePeer.toString()))
      if (older.direction === 'inbound' && older.timeline.open < timeline.open)
        older.abort(new Error('the peer has dialled again'))
  }

  /** Opens a stream on a live connection, or returns undefined. Closes dead connections, which a dial would reuse. */
  async #openExisting(
    peerId: string,
    protocol: string,
    options: OpenOptions,
  ): Promise<FrameChannel | undefined> {
    for (const connection of this.#connections(peerId)) {
      try {
        return await this.#openStream(connection, protocol, options)
      } catch (error) {
        options.signal.throwIfAborted()
        if (error instanceof MeshError) throw error
        this.#log.info({ err: error, peer: peerId }, 'dead connection closed')
        connection.abort(new Error('the connection is dead'))
      }
    }
    return undefined
  }

  async #openAt(
    text: string,
    peerId: string | undefined,
    protocol: string,
    options: OpenOptions,
  ): Promise<FrameChannel> {
    const address = parse(this.#multiaddr, text, 'MESH0120')
    const named = address.getComponents().findLast(({ name }) => name === 'p2p')?.value
    if (named !== undefined && peerId !== undefined && named !== peerId)
      throw new MeshError('MESH0120', `${text}: names another node than ${peerId}`, { where: text })
    if (named !== undefined && peerId === undefined) {
      const channel = await this.#openExisting(named, protocol, options)
      if (channel !== undefined) return channel
    }
    const withPeerId =
      named === undefined && peerId !== undefined ? address.encapsulate(`/p2p/${peerId}`) : address
    const connection = await this.#dial(withPeerId, options.signal)
    try {
      return await this.#openStream(connection, protocol, options)
    } catch (error) {
      options.signal.throwIfAborted()
      if (error instanceof MeshError) throw error
      connection.abort(new Error('the peer opens no stream'))
      throw new MeshError(
        'MESH0120',
        `${text}: the node there hung up after the handshake: ${reasonOf(error)}`,
        { where: text, cause: error },
      )
    }
  }

  async #dial(address: Multiaddr, signal: AbortSignal): Promise<Connection> {
    using limit = deadline(
      this.#clock,
      DIAL_MS_MAX,
      () => new Error(`no answer within ${DIAL_MS_MAX / 1000} s`),
      signal,
    )
    try {
      return await this.#node.dial(address, { signal: limit.signal })
    } catch (error) {
      limit.signal.throwIfAborted()
      throw this.#refusals.find(error) ?? error
    }
  }

  async #openStream(
    connection: Connection,
    protocol: string,
    { frameBytesMax, signal }: OpenOptions,
  ): Promise<FrameChannel> {
    using limit = deadline(
      this.#clock,
      STREAM_MS_MAX,
      () => new Error(`no stream within ${STREAM_MS_MAX / 1000} s`),
      signal,
    )
    try {
      const stream = await connection.newStream(protocol, {
        signal: limit.signal,
        maxOutboundStreams: OUTBOUND_STREAMS_MAX,
      })
      return this.#channel(stream, connection, frameBytesMax)
    } catch (error) {
      limit.signal.throwIfAborted()
      const peer = connection.remotePeer.toString()
      if (error instanceof Error && error.name === 'UnsupportedProtocolError')
        throw new MeshError(
          'MESH0121',
          `${peer} does not speak ${protocol}, or not yet: a node that starts does so when it is ready`,
          { cause: error },
        )
      if (error instanceof Error && error.name === 'TooManyOutboundProtocolStreamsError')
        throw new MeshError('MESH0303', `${peer}: ${messageOf(error)}`, { cause: error })
      throw error
    }
  }

  #channel(stream: Stream, connection: Connection, frameBytesMax: number): FrameChannel {
    return frameStream(
      {
        stream,
        log: this.#log,
        hangUp: () => connection.abort(new Error('the peer is silent')),
        ...this.#inboundLimits.readingOf(connection, stream),
      },
      { remotePeer: connection.remotePeer.toString(), frameBytesMax },
    )
  }

  async #closeConnection(connection: Connection): Promise<void> {
    using limit = deadline(this.#clock, HANG_UP_MS_MAX, () => new Error('not closed in time'))
    try {
      await connection.close({ signal: limit.signal })
    } catch (error) {
      connection.abort(error instanceof Error ? error : new Error(messageOf(error)))
    }
  }
}

interface HandleOptions {
  readonly frameBytesMax: number
  readonly streamsMax: number
  readonly isOnlyOne?: boolean
}

interface OpenOptions {
  readonly frameBytesMax: number
  readonly signal: AbortSignal
}

/** Returns the most informative dial error, preferring a refusal to an unreachable address. */
function bestOf(failures: readonly MeshError[], what: string): MeshError {
  const telling =
    failures.find(({ code }) => code !== 'MESH0120') ??
    (failures.length === 1 ? failures[0] : undefined)
  if (telling !== undefined) return telling
  const lines = failures.map(({ message }) => `\n  ${message}`)
  return new MeshError(
    'MESH0120',
    lines.length === 0
      ? `${what} is not connected, and has no address to dial`
      : `${what} does not answer:${lines.join('')}`,
  )
}

/** Converts a libp2p listen error to a `MeshError`. The errno is available only in the message text. */
function listenError(error: unknown, addresses: readonly string[]): unknown {
  const found = /listen (E[A-Z]+): .*/.exec(messageOf(error))
  if (found === null) return error
  const [text, errno] = found
  const port = /:(\d+)$/.exec(text)?.[1] ?? '0'
  const address =
    addresses.find((candidate) => candidate.includes(`/tcp/${port}`)) ?? addresses.join(', ')
  if (errno !== 'EADDRINUSE')
    return new MeshError('MESH0104', `cannot listen on ${address}: ${text}`, {
      where: address,
      // libp2p has the system's error only as text.
      cause: Object.assign(new Error(text), { code: errno }),
    })
  const pid = findListeningPid(Number(port))
  const holder = pid === undefined ? 'another process' : `process ${pid}`
  return new MeshError(
    'MESH0103',
    `${address} is taken: ${holder} listens on port ${port} (EADDRINUSE)`,
    {
      where: address,
      cause: error,
      hints: [
        'choose another with --listen MULTIADDR; port 0 takes a free one',
        'a second node on a machine needs both ports of its own: --listen :7431 --http :7430',
      ],
    },
  )
}

/** Reads a symlink in /proc. Returns undefined if the descriptor was closed in the meantime. */
function linkAt(path: string): string | undefined {
  try {
    return readlinkSync(path)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}

/** Returns the PID of the process that listens on a TCP port, if /proc reveals it to this user. */
export function findListeningPid(port: number): number | undefined {
  const LISTEN = '0A'
  const inodes = new Set<string>()
  for (const table of ['/proc/net/tcp', '/proc/net/tcp6']) {
    for (const line of existsSync(table)
      ? readFileSync(table, 'latin1').split('\n').slice(1)
      : []) {
      const fields = line.trim().split(/\s+/)
      const [, local = '', , state] = fields
      if (state === LISTEN && Number.parseInt(local.split(':')[1] ?? '', 16) === port)
        inodes.add(`socket:[${fields[9]}]`)
    }
  }
  if (inodes.size === 0) return undefined
  for (const pid of allPids()) {
    try {
      const directory = `/proc/${pid}/fd`
      if (readdirSync(directory).some((fd) => inodes.has(linkAt(`${directory}/${fd}`) ?? '')))
        return pid
    } catch (error) {
      // The process may have exited, or may belong to another user.
      if (!hasCode(error, 'ENOENT', 'EACCES', 'EPERM', 'ESRCH')) throw error
    }
  }
  return undefined
}
