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
import { memoizeLast } from '../../base/memoize-last.ts'
import { addressPrefixOf } from '../../base/address-prefix.ts'
import { hasFirstTlsRecord, isMemberHello, alpnProtocolOf } from './client-hello.ts'
import { ignoreResponseErrors } from './response-errors.ts'

/** Content type of the first record of TLS (RFC 8446, 5.1). */
const TLS_HANDSHAKE = 22
/** Start of the connection preface of cleartext HTTP/2 (RFC 9113, 3.4). */
const HTTP2 = 'PRI * HTTP/2'

export interface ListenerLimits {
  /** Maximum number of connections. At the limit, new connections are refused and idle ones closed. */
  readonly connectionsMax: number
  /** Maximum number of connections per address, which a whole office may share. */
  readonly perAddressMax: number
  /** Maximum number of connections awaiting their first byte or TLS handshake; the oldest is closed. */
  readonly halfOpenMax: number
  /** Timeout for completing the TLS handshake, or for sending the first plaintext byte. */
  readonly openMs: number
  readonly headersMs: number
  /** Timeout for the unread rest of a request after its response. Bodies being read have no timeout. */
  readonly restMs: number
  /** Timeout of a connection with no traffic in either direction, unless it is the server that has yet to act. */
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

/** Starts listening. Throws the errors of listen(2). Requests over TLS have a `TLSSocket` as their socket. */
export async function openListener(
  deps: {
    readonly clock: Clock
    readonly log: Logger
    readonly listener: RequestListener
    readonly http2?: ((socket: Socket) => void) | undefined
    /** Returns true to take over a TLS connection before its handshake, based on its ALPN protocol. */
    readonly bulk?: ((socket: Socket, protocol: string) => boolean) | undefined
  },
  options: {
    readonly host: string
    readonly port: number
    readonly tls: Pem
    /** Returns the certificate for non-members; the same object until it changes. */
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
  const forMembers = memoizeLast((pem: Pem) =>
    openTls(pem, limits, MEMBERS).on('secureConnection', onSecure),
  )
  const forOthers = memoizeLast((pem: Pem) =>
    openTls(pem, limits, OTHERS).on('secureConnection', onSecure),
  )
  let hasTlsFailed = false
  const shakeHands = (raw: Socket, hello: Buffer): void => {
    if (deps.bulk?.(raw, alpnProtocolOf(hello)) === true) return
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
  const counts = new Map<string, number>()
  const server = createServer({ noDelay: true }, (socket) => {
    const network = addressPrefixOf(socket.remoteAddress ?? '')
    const count = counts.get(network) ?? 0
    if (count >= limits.perAddressMax) {
      socket.destroy()
      return
    }
    counts.set(network, count + 1)
    // `listening` starts the HTTP server's header timeout checks. They wake the process, so run them only when needed.
    if (sockets.size === 0) http.emit('listening')
    sockets.add(socket)
    halfOpen.add(socket)
    // Client disconnects are routine, so they are not logged.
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
      if (first[0] === TLS_HANDSHAKE && !hasFirstTlsRecord(first)) return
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
    ignoreResponseErrors((request, response) => {
      response.once('finish', () => {
        if (request.complete) return
        const timer = clock.setTimer(limits.restMs, () => request.destroy())
        request.once('close', () => timer.cancel())
      })
      // With a listener for this event, Node does not close an idle connection itself.
      response.on('timeout', function onIdle(socket: Socket) {
        if (response.headersSent || !(request.complete || request.readableLength > 0)) {
          socket.destroy()
          return
        }
        // It is the server's turn. Keep-alive probes find a client that vanishes meanwhile.
        socket.setKeepAlive(true, limits.idleMs)
        // Node repeats the event only after new traffic.
        const bytesSoFar = socket.bytesRead + socket.bytesWritten
        clock.setTimer(limits.idleMs, () => {
          if (!socket.destroyed && socket.bytesRead + socket.bytesWritten === bytesSoFar)
            onIdle(socket)
        })
      })
      listener(request, response)
    }),
  )
  http.timeout = limits.idleMs
  return http
}

const MEMBERS: TlsOptions = {
  // Other nodes present a client certificate. Tokens are bound to it, so its issuer does not matter.
  requestCert: true,
  rejectUnauthorized: false,
  minVersion: 'TLSv1.3',
  ALPNProtocols: ['http/1.1'],
}
/** TLS options for non-members. HTTP/1.1 is preferred: HTTP/2 only serves gRPC, whose clients offer nothing else. */
const OTHERS: TlsOptions = { minVersion: 'TLSv1.2', ALPNProtocols: ['http/1.1', 'h2'] }
/** Cipher suites, fastest first, followed by those for TLS 1.2. */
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
    // Keep Node from loading its bundled root CAs.
    ca: [],
    ciphers: CIPHERS,
    handshakeTimeout: limits.openMs,
  })
}

/** A connection's identity: its remote address, since the TLS server wraps the socket in a new object. */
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
