/**
 * Serves TLS and plain HTTP on one TCP port, told apart by the first byte: a TLS handshake begins with 22, an HTTP
 * method with a letter. A client that stalls before the end of its handshake or headers holds one of a limited number
 * of slots, and times out after some seconds.
 */
import { once } from 'node:events'
import { createServer as createHttpServer, type RequestListener, type Server } from 'node:http'
import { createServer, type Socket } from 'node:net'
import {
  createServer as createTlsServer,
  type Server as TlsServer,
  type TlsOptions,
  type TLSSocket,
} from 'node:tls'
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import { withLastResult } from '../../base/last-result.ts'
import { networkOf } from '../../base/network-of.ts'
import { hasFirstRecord, isMemberHello, protocolOf } from './client-hello.ts'
import { guarded } from './guarded.ts'

/** Content type of the first record of TLS (RFC 8446, 5.1). */
const TLS_HANDSHAKE = 22
/** How a connection begins that speaks HTTP/2 without TLS (RFC 9113, 3.4). */
const HTTP2 = 'PRI * HTTP/2'

export interface ListenerLimits {
  /** One more is refused, and the idle ones are closed. */
  readonly connectionsMax: number
  /** Of one address, which may be that of an office; one more is refused. */
  readonly perAddressMax: number
  /** Connections without a first byte, or within their handshake; for one more the oldest has to go. */
  readonly halfOpenMax: number
  /** From the connection to the end of the handshake, or to a first byte that is not of TLS. */
  readonly openMs: number
  readonly headersMs: number
  /** What is left of a request after its answer. One that is wanted takes as long as it takes. */
  readonly restMs: number
  /** A connection that moves nothing in either direction, such as that of a reader who left without a word. */
  readonly idleMs: number
}

export const LISTENER_LIMITS: ListenerLimits = {
  connectionsMax: 4_096,
  perAddressMax: 1_024,
  halfOpenMax: 256,
  openMs: 10_000,
  headersMs: 10_000,
  restMs: 5_000,
  idleMs: 60_000,
}
const KEEP_ALIVE_MS = 30_000

interface Pem {
  readonly key: string
  readonly certificate: string
}

export interface Listener extends AsyncDisposable {
  readonly port: number
}

/** Listens. Throws what listen(2) says. Requests over TLS have a `TLSSocket` as their socket. */
export async function openListener(
  deps: {
    readonly clock: Clock
    readonly log: Logger
    readonly listener: RequestListener
    /** Takes connections that speak HTTP/2. */
    readonly http2?: ((socket: Socket) => void) | undefined
    /** May take a TLS connection before its handshake, by its application protocol. */
    readonly bulk?: ((socket: Socket, protocol: string) => boolean) | undefined
  },
  options: {
    readonly host: string
    readonly port: number
    readonly tls: Pem
    /** The certificate for clients that are no members. The function returns the same object until that changes. */
    readonly publicTls?: (() => Pem) | undefined
    readonly limits: ListenerLimits
  },
): Promise<Listener> {
  const { limits } = options
  const http = openHttp(deps, limits)
  const halfOpen = new HalfOpen(deps.clock, limits)
  const onSecure = (socket: TLSSocket): void => {
    halfOpen.delete(socket)
    if (socket.alpnProtocol === 'h2' && deps.http2 !== undefined) deps.http2(socket)
    else http.emit('connection', socket)
  }
  const forMembers = withLastResult((pem: Pem) =>
    openTls(pem, limits, MEMBERS).on('secureConnection', onSecure),
  )
  const forOthers = withLastResult((pem: Pem) =>
    openTls(pem, limits, OTHERS).on('secureConnection', onSecure),
  )
  let hasTlsFailed = false
  const shakeHands = (raw: Socket, hello: Buffer): void => {
    if (deps.bulk?.(raw, protocolOf(hello)) === true) return
    try {
      const { tls, publicTls } = options
      const server =
        publicTls === undefined || isMemberHello(hello) ? forMembers(tls) : forOthers(publicTls())
      server.emit('connection', raw)
    } catch (error) {
      if (!hasTlsFailed) deps.log.error({ err: error }, 'TLS cannot be set up: no HTTPS is served')
      hasTlsFailed = true
      raw.destroy()
    }
  }
  const sockets = new Set<Socket>()
  /** Connections of each address. */
  const counts = new Map<string, number>()
  const server = createServer({ noDelay: true }, (socket) => {
    const network = networkOf(socket.remoteAddress ?? '')
    const count = counts.get(network) ?? 0
    if (count >= limits.perAddressMax) {
      socket.destroy()
      return
    }
    counts.set(network, count + 1)
    // The HTTP server never listens itself. Told that it does, it enforces its limits on heads, which wakes the process.
    if (sockets.size === 0) http.emit('listening')
    sockets.add(socket)
    halfOpen.add(socket)
    // Those who break off are no news, and what they broke off ends with their connection.
    socket.on('error', () => socket.destroy())
    socket.once('close', () => {
      sockets.delete(socket)
      if (sockets.size === 0) http.close()
      halfOpen.delete(socket)
      const rest = (counts.get(network) ?? 0) - 1
      if (rest > 0) counts.set(network, rest)
      else counts.delete(network)
    })
    let first = Buffer.alloc(0)
    socket.on('data', function onFirst(bytes: Buffer) {
      first = Buffer.concat([first, bytes])
      if (first[0] === TLS_HANDSHAKE && !hasFirstRecord(first)) return
      socket.off('data', onFirst).pause()
      socket.unshift(first)
      if (first[0] === TLS_HANDSHAKE) shakeHands(socket, first)
      else if (deps.http2 !== undefined && first.toString('latin1', 0, HTTP2.length) === HTTP2) {
        halfOpen.delete(socket)
        deps.http2(socket)
      } else {
        halfOpen.delete(socket)
        http.emit('connection', socket)
        socket.resume()
      }
    })
  })
  server.maxConnections = limits.connectionsMax
  server.on('drop', () => http.closeIdleConnections())
  server.listen(options.port, options.host)
  await once(server, 'listening')
  server.on('error', (error) => deps.log.warn({ err: error }, 'connection was not accepted'))
  const address = server.address()
  return {
    port: typeof address === 'object' && address !== null ? address.port : options.port,
    async [Symbol.asyncDispose]() {
      const closed = new Promise((resolve) => server.close(resolve))
      for (const socket of sockets) socket.destroy()
      http.close()
      await closed
    },
  }
}

function openHttp(
  { clock, listener }: { readonly clock: Clock; readonly listener: RequestListener },
  limits: ListenerLimits,
): Server {
  const http = createHttpServer(
    {
      headersTimeout: limits.headersMs,
      requestTimeout: 0,
      keepAliveTimeout: KEEP_ALIVE_MS,
      connectionsCheckingInterval: Math.ceil(limits.headersMs / 4),
    },
    guarded((request, response) => {
      response.once('finish', () => {
        if (request.complete) return
        const timer = clock.setTimer(limits.restMs, () => request.destroy())
        request.once('close', () => timer.cancel())
      })
      listener(request, response)
    }),
  )
  http.timeout = limits.idleMs
  return http
}

const MEMBERS: TlsOptions = {
  // Shown by other nodes; tokens are bound to it, so that who signed it does not matter.
  requestCert: true,
  rejectUnauthorized: false,
  minVersion: 'TLSv1.3',
  ALPNProtocols: ['http/1.1'],
}
/** HTTP/2 serves only gRPC, whose clients offer nothing else. */
const OTHERS: TlsOptions = { minVersion: 'TLSv1.2', ALPNProtocols: ['http/1.1', 'h2'] }
/** The cheapest first; those for TLS 1.2 come last. */
const CIPHERS =
  'TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256:ECDHE+AESGCM:ECDHE+CHACHA20'

function openTls(
  { key, certificate }: Pem,
  limits: ListenerLimits,
  options: TlsOptions,
): TlsServer {
  return createTlsServer({
    ...options,
    key,
    cert: certificate,
    // Node would load all authorities of the web.
    ca: [],
    ciphers: CIPHERS,
    handshakeTimeout: limits.openMs,
  })
}

/** Known by the other end's address: the TLS server gives another object for the same connection. */
type Ends = Pick<Socket, 'remoteAddress' | 'remotePort'>

class HalfOpen {
  readonly #clock: Clock
  readonly #limits: ListenerLimits
  readonly #waiting = new Map<string, { readonly socket: Socket; readonly timer: Timer }>()

  constructor(clock: Clock, limits: ListenerLimits) {
    this.#clock = clock
    this.#limits = limits
  }

  add(socket: Socket): void {
    const [oldest] = this.#waiting.values()
    if (oldest !== undefined && this.#waiting.size >= this.#limits.halfOpenMax) {
      this.delete(oldest.socket)
      oldest.socket.destroy()
    }
    this.#waiting.set(nameOf(socket), {
      socket,
      timer: this.#clock.setTimer(this.#limits.openMs, () => socket.destroy()),
    })
  }

  delete(ends: Ends): void {
    const name = nameOf(ends)
    this.#waiting.get(name)?.timer.cancel()
    this.#waiting.delete(name)
  }
}

const nameOf = ({ remoteAddress, remotePort }: Ends): string => `${remoteAddress} ${remotePort}`
