/** How a client reaches a daemon, and what it shows there. */
import { Agent } from 'node:http'
import type { Digest } from '../wire/digest.ts'

/** Connections at a time. */
export const SOCKETS_MAX = 8

export interface Asked {
  readonly method: 'GET' | 'POST' | 'PUT'
  readonly path: string
  /** Of a JSON body. */
  readonly text: string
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
  /** After a lost connection: the daemon may be elsewhere by now. */
  lookAgain(): Promise<void>
}

/** A daemon of this machine, which knows by the file's mode who may ask. */
export class SocketRoute implements Route {
  readonly isHere = true
  readonly #agent = new Agent({ keepAlive: true, maxSockets: SOCKETS_MAX })
  readonly #locate: () => Promise<string>
  #path: string

  private constructor(locate: () => Promise<string>, path: string) {
    this.#locate = locate
    this.#path = path
  }

  /** `locate` gives the path of the socket. Throws what that does. */
  static async open(locate: () => Promise<string>): Promise<SocketRoute> {
    return new SocketRoute(locate, await locate())
  }

  async aim(): Promise<Aim> {
    return {
      agent: this.#agent,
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
    this.#path = await this.#locate().catch(() => this.#path)
  }

  [Symbol.dispose](): void {
    this.#agent.destroy()
  }
}
