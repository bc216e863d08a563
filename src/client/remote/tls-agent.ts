/**
 * An HTTP agent for one TLS server that accepts only the first certificate it sees. The mesh handshake then proves which node
 * owns that certificate.
 */
import { Agent, type ClientRequestArgs } from 'node:http'
import { Duplex } from 'node:stream'
import { connect, createSecureContext, type TLSSocket } from 'node:tls'
import { setPeerTimeout, type Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { SOCKETS_MAX } from './transport.ts'

const CONNECT_MS = 10_000
/** Half of what a node accepts from one address. */
const LONG_SOCKETS_MAX = 512

interface TlsAgentOptions {
  /** The server's certificate, if it is known already. */
  readonly certificate?: Digest | undefined
  readonly socketsMax?: number
  /** Limit for the TCP handshake, for a caller that has another route. */
  readonly reachMs?: number
}

export class TlsAgent extends Agent {
  readonly #clock: Clock
  readonly #url: URL
  readonly #reachMs: number
  /** With an empty list, Node does not load its root CAs. */
  readonly #secureContext = createSecureContext({ ca: [], minVersion: 'TLSv1.3' })
  #forLongCalls: TlsAgent | undefined
  #certificate: Digest | undefined
  /** The socket opened to read the certificate, reused for the first request. */
  #firstSocket: TLSSocket | undefined
  /** Sockets with a TLS handshake in progress. */
  readonly #opening = new Set<TLSSocket>()

  constructor(
    deps: { readonly clock: Clock },
    url: URL,
    { certificate, socketsMax = SOCKETS_MAX, reachMs = CONNECT_MS }: TlsAgentOptions = {},
  ) {
    super({ keepAlive: true, maxSockets: socketsMax })
    this.#clock = deps.clock
    this.#url = url
    this.#certificate = certificate
    this.#reachMs = reachMs
  }

  /** An agent for the same server, so that long calls leave this one's connections free. Use it after the handshake. */
  get forLongCalls(): TlsAgent {
    const options = { certificate: this.#certificate, socketsMax: LONG_SOCKETS_MAX }
    return (this.#forLongCalls ??= new TlsAgent({ clock: this.#clock }, this.#url, options))
  }

  /** Returns the sha256 of the server's certificate, connecting if needed. */
  async certificate(): Promise<Digest> {
    if (this.#certificate !== undefined) return this.#certificate
    const { socket, certificate } = await this.#open()
    this.#firstSocket = socket
    this.#certificate = certificate
    return certificate
  }

  override createConnection(
    _options: ClientRequestArgs,
    callback?: (error: Error | null, stream: Duplex) => void,
  ): undefined {
    void this.#give(callback ?? (() => undefined))
    return undefined
  }

  async #give(callback: (error: Error | null, stream: Duplex) => void): Promise<void> {
    const first = this.#firstSocket
    this.#firstSocket = undefined
    let socket: TLSSocket
    try {
      socket = first !== undefined && !first.destroyed ? first : await this.#openKnown()
    } catch (error) {
      // The stream is a placeholder; the callback ignores it on error.
      callback(error instanceof Error ? error : new Error(messageOf(error)), new Duplex())
      return
    }
    callback(null, socket)
  }

  override destroy(): void {
    this.#forLongCalls?.destroy()
    this.#firstSocket?.destroy()
    for (const socket of this.#opening)
      socket.destroy(
        Object.assign(new Error('the connection was given up'), { code: 'ECONNRESET' }),
      )
    super.destroy()
  }

  async #openKnown(): Promise<TLSSocket> {
    const expected = await this.certificate()
    const { socket, certificate } = await this.#open()
    if (certificate === expected) return socket
    socket.destroy()
    throw new MeshError('MESH0112', `${this.#url.host} shows another certificate than before`, {
      where: this.#url.href,
      hints: ['was it restarted with a new key? try again'],
    })
  }

  #open(): Promise<{ readonly socket: TLSSocket; readonly certificate: Digest }> {
    const { promise, resolve, reject } = Promise.withResolvers<{
      readonly socket: TLSSocket
      readonly certificate: Digest
    }>()
    const { hostname, port } = this.#url
    const socket = connect({
      host: hostname.replace(/^\[|\]$/g, ''),
      port: Number(port || 443),
      secureContext: this.#secureContext,
      ALPNProtocols: ['http/1.1'],
      // The certificate is compared with the first one, and not verified against a CA.
      rejectUnauthorized: false,
    })
    socket.setNoDelay(true)
    const giveUp = (afterMs: number) => (): void => {
      socket.destroy(
        new MeshError('MESH0120', `${this.#url.host} does not answer within ${afterMs / 1000} s`),
      )
    }
    const timer = this.#clock.setTimer(CONNECT_MS, giveUp(CONNECT_MS))
    const reach = setPeerTimeout(this.#clock, this.#reachMs, giveUp(this.#reachMs))
    socket.once('connect', () => reach.cancel())
    // This listener stays attached after the handshake; the socket's consumer still receives later errors.
    socket.on('error', reject)
    this.#opening.add(socket)
    const end = (): void => {
      timer.cancel()
      reach.cancel()
      this.#opening.delete(socket)
    }
    socket.once('close', end)
    socket.once('secureConnect', () => {
      end()
      const shown = socket.getPeerX509Certificate()
      if (shown === undefined) socket.destroy(new Error('the server shows no certificate'))
      else resolve({ socket, certificate: sha256(shown.raw) })
    })
    return promise
  }
}
