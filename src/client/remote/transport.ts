/** The transport and credentials with which a client reaches a daemon, and the unix socket implementation. */
import { Agent } from 'node:http'
import { connect, type Socket } from 'node:net'
import type { Clock, Timer } from '../../base/clock.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { DaemonConnection } from './find-socket.ts'
import type { SignedScope } from '../../wire/trust/proof.ts'

export const SOCKETS_MAX = 8
/** Maximum number of connections for long calls such as direct jobs, which bounds a resident client's compiles. */
const LONG_SOCKETS_MAX = 4_096
/** Timeout for closing an unused connection, well before the daemon would time it out with an error. */
const UNUSED_MS = 1_000

export interface OutgoingCall {
  readonly method: 'GET' | 'POST' | 'PUT'
  readonly path: string
  /** The JSON body, or an empty string. */
  readonly text: string
  readonly isLong?: boolean | undefined
  /** Returns what to sign, if it cannot be derived from `path` and `text`. */
  readonly scope?: (() => SignedScope) | undefined
}

/** Connection options and headers for a node:http request. */
export interface HttpTarget {
  readonly agent: Agent
  readonly host?: string
  readonly socketPath?: string
  /** An empty TLS server name stops Node from deriving one, which costs 5 ms to compile an IPv6 regex. */
  readonly servername?: ''
  readonly headers: Readonly<Record<string, string>>
}

export interface DaemonTransport extends Disposable {
  /** Whether the daemon is on this machine. */
  readonly isHere: boolean
  aim(asked: OutgoingCall): Promise<HttpTarget>
  /** Returns a bearer token, optionally limited to the call with digest `subject`. Undefined if the node issues it. */
  pass(lifeMs: number, subject: Digest | null): string | undefined
  /** Renews the login's certificate if renewal is due or the certificate expires within `neededMs`. */
  renew?(neededMs: number): Promise<void>
  /** Locates the daemon again after a lost connection. */
  lookAgain(): Promise<void>
}

/** The unix socket transport to a local daemon. The socket's file mode controls access. */
export class UnixSocketTransport implements DaemonTransport {
  readonly isHere = true
  readonly #agent = new Agent({ keepAlive: true, maxSockets: SOCKETS_MAX })
  readonly #longAgent = new Agent({ keepAlive: true, maxSockets: LONG_SOCKETS_MAX })
  readonly #reach: () => Promise<DaemonConnection>
  #path: string
  /** The connection opened while finding the daemon, reused for the first request. */
  #unused: Socket | undefined
  readonly #unusedTimer: Timer

  private constructor(
    clock: Clock,
    reach: () => Promise<DaemonConnection>,
    { path, connection }: DaemonConnection,
  ) {
    this.#reach = reach
    this.#path = path
    this.#unused = connection
    this.#unusedTimer = clock.setTimer(UNUSED_MS, () => this.#unused?.destroy())
    for (const agent of [this.#agent, this.#longAgent])
      agent.createConnection = () => this.#connect()
  }

  static async open(
    clock: Clock,
    reach: () => Promise<DaemonConnection>,
  ): Promise<UnixSocketTransport> {
    return new UnixSocketTransport(clock, reach, await reach())
  }

  #connect(): Socket {
    const unused = this.#unused
    this.#unused = undefined
    return unused?.writable === true ? unused : connect(this.#path)
  }

  async aim({ isLong }: OutgoingCall): Promise<HttpTarget> {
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

  /** Searches for the socket again, and keeps the old path if none is found. */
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
