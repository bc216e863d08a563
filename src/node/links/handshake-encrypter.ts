/**
 * Noise encryption followed by mesh's membership handshake. libp2p gets the connection only after each end has
 * authorized the other, so a non-member can never open a stream.
 */
import { Socket } from 'node:net'
import type {
  ConnectionEncrypter,
  MessageStream,
  SecureConnectionOptions,
  SecuredConnection,
} from '@libp2p/interface'
import type { lpStream } from '@libp2p/utils'
import { MeshError } from '../../base/errors.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import {
  HANDSHAKE_RESPONSE_BYTES_MAX,
  Handshake,
  HANDSHAKE_BYTES_MAX,
  HandshakeResponse,
} from '../../wire/trust/handshake.ts'
import { withCoalescedWrites } from './fewer-packets.ts'

export type SocketEnds = Pick<Socket, 'remoteAddress' | 'remotePort' | 'localAddress' | 'localPort'>

/** The remote end of a connection, authenticated by Noise. */
export interface RemoteEnd {
  readonly peerId: string
  readonly address: string
  /** The TCP socket, if this node can tell from it who the peer is. */
  readonly socket?: SocketEnds | undefined
}

/** Creates and checks handshake messages, and so decides which connections are accepted. */
export interface HandshakeHandler {
  /** Returns the handshake to send to a dialled peer. Throws if this node must not talk to that peer. */
  greet(to: RemoteEnd): Handshake
  /** Checks the dialled peer's response. Throws to close the connection. */
  heard(answer: HandshakeResponse, from: RemoteEnd): void | Promise<void>
  /** Responds to an inbound handshake. Any response but a welcome closes the connection. Never throws. */
  answer(greeting: Handshake, from: RemoteEnd): Promise<HandshakeResponse>
}

/** Time allowed for a refusal to reach the peer before the connection is closed. */
const LAST_WORD_MS = 1_000

export interface HandshakeEncrypterDeps {
  readonly noise: ConnectionEncrypter
  readonly lpStream: typeof lpStream
  readonly handshakeHandler: HandshakeHandler
  /** Called for each inbound and outbound connection before the handshake. */
  readonly onConnection?: (connection: MessageStream) => void
  /** Receives handshake errors. libp2p keeps only the message, so the dialer uses it to look up the original error. */
  readonly onRefused: (error: MeshError) => void
  /** Called for each accepted inbound peer, with its raw and its encrypted connection. */
  readonly onWelcome?: (
    peerId: string,
    by: { readonly arrived: MessageStream; readonly secured: MessageStream },
  ) => void
  readonly sleep: (ms: number) => Promise<void>
}

export class HandshakeEncrypter implements ConnectionEncrypter {
  /** A custom protocol ID, since a plain `/noise` peer would expect a muxer instead of the handshake. */
  readonly protocol = '/mesh/noise/1'
  readonly #deps: HandshakeEncrypterDeps

  constructor(deps: HandshakeEncrypterDeps) {
    this.#deps = deps
  }

  async secureOutbound(
    connection: MessageStream,
    options?: SecureConnectionOptions,
  ): Promise<SecuredConnection> {
    const { noise, lpStream: framed, handshakeHandler, onRefused, onConnection } = this.#deps
    onConnection?.(connection)
    const secured = await noise.secureOutbound(withCoalescedWrites(connection), options)
    const words = framed(secured.connection, { maxDataLength: HANDSHAKE_RESPONSE_BYTES_MAX })
    const to = endOf(connection, secured)
    try {
      await words.write(encodeObject(Handshake, handshakeHandler.greet(to)), options)
      const answer = (await words.read(options)).subarray()
      await handshakeHandler.heard(
        decodeObject(HandshakeResponse, answer, 'answer to the greeting'),
        to,
      )
    } catch (error) {
      if (error instanceof MeshError) onRefused(error)
      throw error
    }
    return { ...secured, connection: words.unwrap() }
  }

  async secureInbound(
    connection: MessageStream,
    options?: SecureConnectionOptions,
  ): Promise<SecuredConnection> {
    const { noise, lpStream: framed, handshakeHandler, sleep, onWelcome, onConnection } = this.#deps
    onConnection?.(connection)
    const secured = await noise.secureInbound(withCoalescedWrites(connection), options)
    const words = framed(secured.connection, { maxDataLength: HANDSHAKE_BYTES_MAX })
    const greeting = (await words.read(options)).subarray()
    const answer = await handshakeHandler.answer(
      decodeObject(Handshake, greeting, 'greeting'),
      endOf(connection, secured),
    )
    await words.write(encodeObject(HandshakeResponse, answer), options)
    if (answer.type === 'welcome') {
      const greeted = { ...secured, connection: words.unwrap() }
      onWelcome?.(secured.remotePeer.toString(), {
        arrived: connection,
        secured: greeted.connection,
      })
      return greeted
    }
    // The peer closes the connection once it has read the refusal.
    await Promise.race([sleep(LAST_WORD_MS), words.read(options).catch(() => undefined)])
    throw new Error('the peer was sent away')
  }
}

function endOf(connection: MessageStream, { remotePeer }: SecuredConnection): RemoteEnd {
  const address = 'remoteAddr' in connection ? String(connection.remoteAddr) : ''
  // @libp2p/tcp does not tell the local end of a connection.
  const socket =
    'socket' in connection && connection.socket instanceof Socket ? connection.socket : undefined
  return { peerId: remotePeer.toString(), address, socket }
}
