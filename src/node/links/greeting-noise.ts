/**
 * Noise, and behind it the first words of both ends: a connection is there for the rest of libp2p only after
 * each has looked at what the other may do. A stranger gets a refusal, and no stream.
 */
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
  ANSWER_BYTES_MAX,
  Greeting,
  GREETING_BYTES_MAX,
  GreetingAnswer,
} from '../../wire/trust/greeting.ts'
import { withJoinedWrites } from './fewer-packets.ts'

/** The other end of a connection, which has proved its key. */
export interface OtherEnd {
  readonly peerId: string
  /** Multiaddr as the connection shows it. */
  readonly address: string
}

/** Who decides about connections. */
export interface Greeter {
  /** What this node says to whom it has dialled. Throws where it has nothing to say to that one. */
  greet(to: OtherEnd): Greeting
  /** Judges what a dialled peer answers. Throws the error that ends the connection. */
  heard(answer: GreetingAnswer, from: OtherEnd): void | Promise<void>
  /** The answer to a peer that has dialled; only after a welcome the connection stays. Never throws. */
  answer(greeting: Greeting, from: OtherEnd): Promise<GreetingAnswer>
}

/** A refusal is given so long to arrive before its connection is cut. */
const LAST_WORD_MS = 1_000

export interface GreetingNoiseDeps {
  readonly noise: ConnectionEncrypter
  readonly lpStream: typeof lpStream
  readonly greeter: Greeter
  /** Told of each connection, whoever dialled it, before anything is said on it. */
  readonly onConnection?: (connection: MessageStream) => void
  /** libp2p keeps only the message of an error: whoever dials finds the error itself by that. */
  readonly onRefused: (error: MeshError) => void
  /** Told of each peer that has dialled and is welcome: by which connection it came, and what its streams are on. */
  readonly onWelcome?: (
    peerId: string,
    by: { readonly arrived: MessageStream; readonly secured: MessageStream },
  ) => void
  readonly sleep: (ms: number) => Promise<void>
}

export class GreetingNoise implements ConnectionEncrypter {
  /** Not `/noise`: whoever speaks only that would wait for a muxer. */
  readonly protocol = '/mesh/noise/1'
  readonly #deps: GreetingNoiseDeps

  constructor(deps: GreetingNoiseDeps) {
    this.#deps = deps
  }

  async secureOutbound(
    connection: MessageStream,
    options?: SecureConnectionOptions,
  ): Promise<SecuredConnection> {
    const { noise, lpStream: framed, greeter, onRefused, onConnection } = this.#deps
    onConnection?.(connection)
    const secured = await noise.secureOutbound(withJoinedWrites(connection), options)
    const words = framed(secured.connection, { maxDataLength: ANSWER_BYTES_MAX })
    const to = endOf(connection, secured)
    try {
      await words.write(encodeObject(Greeting, greeter.greet(to)), options)
      const answer = (await words.read(options)).subarray()
      await greeter.heard(decodeObject(GreetingAnswer, answer, 'answer to the greeting'), to)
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
    const { noise, lpStream: framed, greeter, sleep, onWelcome, onConnection } = this.#deps
    onConnection?.(connection)
    const secured = await noise.secureInbound(withJoinedWrites(connection), options)
    const words = framed(secured.connection, { maxDataLength: GREETING_BYTES_MAX })
    const greeting = (await words.read(options)).subarray()
    const answer = await greeter.answer(
      decodeObject(Greeting, greeting, 'greeting'),
      endOf(connection, secured),
    )
    await words.write(encodeObject(GreetingAnswer, answer), options)
    if (answer.type === 'welcome') {
      const greeted = { ...secured, connection: words.unwrap() }
      onWelcome?.(secured.remotePeer.toString(), {
        arrived: connection,
        secured: greeted.connection,
      })
      return greeted
    }
    // The other end hangs up when it has read that.
    await Promise.race([sleep(LAST_WORD_MS), words.read(options).catch(() => undefined)])
    throw new Error('the peer was sent away')
  }
}

function endOf(connection: MessageStream, { remotePeer }: SecuredConnection): OtherEnd {
  const address = 'remoteAddr' in connection ? String(connection.remoteAddr) : ''
  return { peerId: remotePeer.toString(), address }
}
