/** The transport and credentials with which a client reaches a daemon, and the unix socket implementation. */
import { Agent } from 'node:http'
import { connect, type Socket } from 'node:net'
import type { Clock, Timer } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Reached } from './find-socket.ts'

/** Connections at a time. */
export const SOCKETS_MAX = 8
/** A long call, such as a direct job, holds its connection while it waits. A resident client has this many compiles at most. */
const LONG_SOCKETS_MAX = 4_096
/** A connection without a request is ended after this time, long before the daemon would answer it with an error. */
const UNUSED_MS = 1_000

export interface Asked {
  readonly method: 'GET' | 'POST' | 'PUT'
  readonly path: string
  /** Of a JSON body. */
  readonly text: string
  readonly isLong?: boolean | undefined
  /** For who signs what it asks: what is asked, where that is more than path and text. */
  readonly subject?: (() => Digest) | undefined
}

/** For node:http. */
export interface Aim {
  readonly agent: Agent
  readonly host?: string
  readonly socketPath?: string
  /** Without it Node compiles its pattern of IPv6 addresses to find one, which takes 5 ms. */
  readonly servername?: ''
  readonly headers: Readonly<Record<string, string>>
}

export interface Route extends Disposable {
  /** Whether the daemon is on this machine. */
  readonly isHere: boolean
  aim(asked: Asked): Promise<Aim>
  /** For somebody else who asks in this user's name: `subject`, or anything; undefined where the node makes it. */
  pass(lifeMs: number, subject: Digest | null): string | undefined
  /** Renews the certificate of a login if that is due, or if it would end within this time. */
  renew?(neededMs: number): Promise<void>
  /** After a lost connection: the daemon may be elsewhere by now. */
  lookAgain(): Promise<void>
}

/** A daemon of this machine, which knows by the file's mode who may ask. */
export class SocketRoute implements Route {
  readonly isHere = true
  readonly #agent = new Agent({ keepAlive: true, maxSockets: SOCKETS_MAX })
  readonly #longAgent = new Agent({ keepAlive: true, maxSockets: LONG_SOCKETS_MAX })
  readonly #reach: () => Promise<Reached>
  #path: string
  /** The connection by which the daemon was found: it carries the first request. */
  #unused: Socket | undefined
  readonly #unusedTimer: Timer

  private constructor(clock: Clock, reach: () => Promise<Reached>, { path, connection }: Reached) {
    this.#reach = reach
    this.#path = path
    this.#unused = connection
    this.#unusedTimer = clock.setTimer(UNUSED_MS, () => this.#unused?.destroy())
    for (const agent of [this.#agent, this.#longAgent])
      agent.createConnection = () => this.#connect()
  }

  /** Throws what `reach` does. */
  static async open(clock: Clock, reach: () => Promise<Reached>): Promise<SocketRoute> {
    return new SocketRoute(clock, reach, await reach())
  }

  #connect(): Socket {
    const unused = this.#unused
    this.#unused = undefined
    return unused?.writable === true ? unused : connect(this.#path)
  }

  async aim({ isLong }: Asked): Promise<Aim> {
    return {
      agent: isLong === true ? this.#longAgent : this.#agent,
      socketPath: this.#path,
      servername: '',
      headers: { host: 'localhost' },
    }
  }

  pass(): undefined {
    return undefined
  }

  /** Until there is another path the old one is asked again. */
  async lookAgain(): Promise<void> {
    const reached = await this.#reach().catch(() => undefined)
    reached?.connection.destroy()
    this.#path = reached?.path ?? this.#path
  }

  [Symbol.dispose](): void {
    this.#unusedTimer.cancel()
    this.#unused?.destroy()
    this.#agent.destroy()
    this.#longAgent.destroy()
  }
}
