/**
 * The only user of libp2p: listens, dials, admits peers, and turns streams into frame channels.
 *
 * libp2p gives authenticated, encrypted, multiplexed connections and nothing else: no discovery, no
 * identify, no monitor. Its import costs most of a second, so openHost loads it and nothing else does.
 */
import { existsSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'
import type { Connection, Libp2p, Listener, PeerId, Stream } from '@libp2p/interface'
import type { Multiaddr } from '@multiformats/multiaddr'
import type { Logger } from 'pino'
import { deadline, sleep, type Clock } from '../../base/clock.ts'
import { connectReason } from '../../base/connect-reason.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { allPids } from '../../proc/process-stat.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { publicKeyBytes, signerOfSeed } from '../../wire/core/signature.ts'
import { needsInterface } from '../config/config-values.ts'
import { withFewerWindowUpdates } from './fewer-packets.ts'
import { frameStream } from './frame-stream.ts'
import { GreetingNoise, type Greeter } from './greeting-noise.ts'
import { ARRIVALS_MAX } from './arrivals.ts'
import { Guests, HELD_MAX } from './guests.ts'
import { LostAddresses, ownAddresses } from './lost-addresses.ts'

/** How long the addresses of this machine are taken for the same. */
const ADDRESSES_MS = 2_000
/** One address gets this long: TCP, noise, muxer. */
const DIAL_MS_MAX = 5_000
/** A stream on an existing connection that takes longer means that the connection is dead. */
const STREAM_MS_MAX = 5_000
const HANG_UP_MS_MAX = 1_000
/** Streams of one protocol that this end opens on one connection. libp2p resets those over a limit silently. */
const OUTBOUND_STREAMS_MAX = 64
/** libp2p takes 5 new connections a second from one host, which resets the nodes behind one NAT after a restart. */
const INBOUND_PER_HOST_PER_SECOND_MAX = 200
/** Streams of all protocols that a peer may have on one connection, those that were not negotiated yet included. */
const INBOUND_STREAMS_MAX = 256
/**
 * Windows grow up to this, from the 256 KiB that yamux fixes. It must stay below the read buffer, else a
 * paused stream is reset. A stream moves at most one window per round trip: 20 MB/s at 50 ms.
 */
const STREAM_WINDOW_BYTES_MAX = 1024 * 1024
const READ_BUFFER_BYTES_MAX = 4 * 1024 * 1024

export interface Host extends AsyncDisposable {
  readonly peerId: string
  /** Multiaddrs with /p2p/<id> at the end; empty when it does not listen. */
  listenAddresses(): readonly string[]
  /**
   * Every accepted stream of the protocol as a channel; `accept` owns it. One peer may have `streamsMax` of them. With
   * `isOnlyOne` it begins a new one only after it has lost the one before.
   */
  handle(
    protocol: string,
    options: HandleOptions,
    accept: (channel: FrameChannel) => void,
  ): Promise<void>
  /**
   * Opens a channel to a peer: over an existing connection, whoever dialled it, else by dialling the
   * addresses in turn. Throws what either end says when it does not admit the other (MESH0110 to MESH0123),
   * else MESH0120 with each address and its own result.
   */
  open(
    target: { readonly peerId?: string; readonly addresses: readonly string[] },
    protocol: string,
    options: { readonly frameBytesMax: number; readonly signal: AbortSignal },
  ): Promise<FrameChannel>
  isConnected(peerId: string): boolean
  /** The peer has finished so many jobs for this node, and may use more of its time for that. */
  worked(peerId: string, jobCount: number): void
  /** Closes all connections with the peer. */
  hangUp(peerId: string): Promise<void>
  /** The same without a word, for a peer that may not answer. */
  cut(peerId: string): void
  /** Once per heartbeat: hangs up on who is not welcome any more, and where this machine has lost its address. */
  beat(): void
}

export interface HostOptions {
  /** 32-byte seed of the Ed25519 key that is the node's identity. */
  readonly privateKeySeed: Uint8Array
  /** Multiaddrs; empty for a node that only dials. */
  readonly listen: readonly string[]
  /** Asked about each connection, dialled ones as well, before there can be a stream on it. */
  readonly greeter: Greeter
  readonly connectionsMax: number
  /** Whether a peer that was welcome still is; where it is left out all are. */
  readonly isWelcome?: (peerId: string) => boolean
  /** Those with a weight of 2 may have twice as much of this node's time as others; 1 where it is left out. */
  readonly weightOf?: (peerId: string) => number
}

interface HostDeps {
  readonly log: Logger
  readonly clock: Clock
  /** Default: those of the interfaces of this machine. */
  readonly ownAddresses?: () => readonly string[]
}

/** The seed and the public key. libp2p would derive the second in JavaScript, which takes a tenth of a second. */
const rawKeyOf = (seed: Uint8Array): Uint8Array =>
  new Uint8Array(Buffer.concat([seed, publicKeyBytes(signerOfSeed(seed).peerId)]))

/** Throws MESH0103 when an address is taken, MESH0104 for one that cannot be listened on. */
export async function openHost(deps: HostDeps, options: HostOptions): Promise<Host> {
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
  const guests = new Guests({ clock: deps.clock, log }, options)
  const lostAddresses = new LostAddresses({ ownAddresses, ...deps })
  const encrypter = noise()
  const listen = options.listen.map((address) => parse(multiaddr, address, 'MESH0104'))
  const node = await createLibp2p({
    start: false,
    privateKey: privateKeyFromRaw(rawKeyOf(options.privateKeySeed)),
    addresses: { listen: listen.map(String) },
    transports: [tcp()],
    connectionEncrypters: [
      (components) =>
        new GreetingNoise({
          noise: encrypter(components),
          lpStream,
          greeter: options.greeter,
          onConnection: (connection) => lostAddresses.add(connection),
          onRefused: (error) => refusals.add(error),
          onWelcome: (peerId, by) => guests.welcome(peerId, by),
          sleep: (ms) => sleep(deps.clock, ms),
        }),
    ],
    streamMuxers: [
      () =>
        guests.paced({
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
    connectionGater: guests.gater,
    // It costs a stream per connection every 10 s; the protocols have their own heartbeats.
    connectionMonitor: { enabled: false },
    connectionManager: {
      maxConnections: options.connectionsMax,
      // Beyond those that the guests are counted by: libp2p would refuse the newest, and keep what says nothing.
      maxIncomingPendingConnections: 2 * (ARRIVALS_MAX + HELD_MAX),
      inboundConnectionThreshold: INBOUND_PER_HOST_PER_SECOND_MAX,
    },
  })
  // Not getMultiaddrs(): that withholds public addresses until other peers have confirmed them.
  const listeners: Listener[] = []
  node.addEventListener('transport:listening', ({ detail }) => listeners.push(detail))
  node.addEventListener('connection:open', ({ detail }) =>
    guests.limit(node.getConnections(detail.remotePeer)),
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
    guests,
    lostAddresses,
    isWelcome: options.isWelcome ?? (() => true),
  })
  // libp2p goes on without IPv6, whatever the reason, when IPv4 works.
  if (listeners.length < listen.length)
    log.warn(
      { wanted: listen.map(String), addresses: host.listenAddresses() },
      'host does not listen on every address',
    )
  log.info({ peer: host.peerId, addresses: host.listenAddresses() }, 'host opened')
  return host
}

/** libp2p rejects with the event that ended a connection; what happened is in its `error`. */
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
  if (needsInterface(host))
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

/** Of all dials at once. */
const REFUSALS_MAX = 256

/** What ended dialled connections. libp2p passes on the messages of errors alone, by which they are found again. */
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
  readonly #guests: Guests
  readonly #lostAddresses: LostAddresses
  readonly #isWelcome: (peerId: string) => boolean
  #addresses: { readonly atMs: number; readonly all: readonly string[] } | undefined

  constructor(
    deps: HostDeps & {
      readonly node: Libp2p
      readonly multiaddr: ParseMultiaddr
      readonly peerIdFromString: (text: string) => PeerId
      readonly listeners: readonly Listener[]
      readonly refusals: Refusals
      readonly guests: Guests
      readonly lostAddresses: LostAddresses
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
    this.#guests = deps.guests
    this.#lostAddresses = deps.lostAddresses
    this.#isWelcome = deps.isWelcome
  }

  /** Each message to another node has them, and the system is asked for each of its interfaces. */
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
        // It was let in before that ended, and has only now come to speak.
        if (!this.#isWelcome(connection.remotePeer.toString())) {
          connection.abort(new Error('the peer does not belong here any more'))
          return
        }
        if (options.isOnlyOne === true) this.#endOlderThan(connection)
        const channel = this.#channel(stream, connection, options.frameBytesMax)
        if (this.#guests.takes(channel, protocol, options.streamsMax)) accept(channel)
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
            : new MeshError('MESH0120', `${where}: ${connectReason(error, where)}`, {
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
    this.#guests.worked(peerId, jobCount)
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
   * A peer opens a stream on the first of its connections that works. So it has lost those that it dialled before this
   * one, maybe without a word, and what is asked on them would wait in vain.
   */
  #endOlderThan({ remotePeer, direction, timeline }: Connection): void {
    if (direction === 'outbound') return
    for (const older of this.#connections(remotePeer.toString()))
      if (older.direction === 'inbound' && older.timeline.open < timeline.open)
        older.abort(new Error('the peer has dialled again'))
  }

  /** Undefined without a connection that works. One that does not is closed, for a dial would get it again. */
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
    const pinned =
      named === undefined && peerId !== undefined ? address.encapsulate(`/p2p/${peerId}`) : address
    const connection = await this.#dial(pinned, options.signal)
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
        ...this.#guests.readingOf(connection, stream),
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

/** What tells most: a node that answered and refused rather than one that did not answer. */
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

/** libp2p tells why it cannot listen only in the text of its error. */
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
      cause: error,
    })
  const pid = findListener(Number(port))
  const holder = pid === undefined ? 'another process' : `process ${pid}`
  return new MeshError(
    'MESH0103',
    `${address} is taken: ${holder} listens on port ${port} (EADDRINUSE)`,
    {
      where: address,
      cause: error,
      hints: ['choose another with --listen MULTIADDR; port 0 takes a free one'],
    },
  )
}

/** Undefined for one that is gone: a process closes descriptors while it is looked at. */
function linkAt(path: string): string | undefined {
  try {
    return readlinkSync(path)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}

/** The process that listens on a TCP port, where /proc shows it to this user. Reads files of the kernel only. */
export function findListener(port: number): number | undefined {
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
      // Processes end, and those of other users do not show their descriptors.
      if (!hasCode(error, 'ENOENT', 'EACCES', 'EPERM', 'ESRCH')) throw error
    }
  }
  return undefined
}
