/**
 * The socket that tells a build's tools how many jobs to run. It implements the protocol of build-control (BUILDSOCKET,
 * BUILDTOKEN), and tolerates faulty clients.
 *
 * A client sends `TOKEN` and a line end, and receives `N\r\n`, the absolute number, at once and on every change. The
 * token is valid for the life of the build, for any number of connections. The number is never below 1: to GNU make 0
 * means no limit, and ninja starts nothing with it.
 */
import { timingSafeEqual } from 'node:crypto'
import { closeSync, constants, openSync } from 'node:fs'
import { createServer, type Server, type Socket } from 'node:net'
import { basename, dirname } from 'node:path'
import type { Clock } from '../base/clock.ts'
import { MeshError, messageOf } from '../base/errors.ts'
import type { Random } from '../base/random.ts'

/** Maximum number of concurrent clients per build; further connections are closed. */
export const CLIENTS_MAX = 1024
/** Maximum length of a client's token line. */
const HELLO_BYTES_MAX = 256
/** Timeout for a client to send its token. */
const HELLO_MS = 30_000
/** Maximum length of a Unix socket path, excluding the NUL. */
export const SOCKET_PATH_BYTES_MAX = 107

/** Generates a socket token, `<number>-<24 hex digits>`, in the format of the build-control protocol. */
export const makeToken = (random: Random): string =>
  `1-${Buffer.from(random.bytes(12)).toString('hex')}`

export class JobCountSocket implements AsyncDisposable {
  /** The accepted token; undefined rejects all clients. */
  #token: Buffer | undefined
  readonly #server: Server
  readonly #directoryFd: number
  readonly #clients = new Set<Client>()
  #count = 1

  private constructor(server: Server, directoryFd: number) {
    this.#server = server
    this.#directoryFd = directoryFd
  }

  /** Listens at `path`, whose directory must exist and may be moved later. Throws MESH0505. */
  static async open({ clock }: { readonly clock: Clock }, path: string): Promise<JobCountSocket> {
    const server = createServer()
    // Bind through the directory's descriptor, since the full path may exceed the socket address limit.
    const directoryFd = openSync(dirname(path), constants.O_RDONLY | constants.O_DIRECTORY)
    try {
      await new Promise<void>((resolve, reject) => {
        server.once('error', reject)
        server.listen({ path: `/proc/self/fd/${directoryFd}/${basename(path)}` }, () => {
          server.off('error', reject)
          resolve()
        })
      })
    } catch (error) {
      closeSync(directoryFd)
      throw new MeshError('MESH0505', `${path}: listening: ${messageOf(error)}`, {
        cause: error,
      })
    }
    const socket = new JobCountSocket(server, directoryFd)
    server.on('error', () => {
      // A failed accept affects only that client, which builds without a job count.
    })
    server.on('connection', (connection) => socket.#accept(clock, connection))
    return socket
  }

  get clientCount(): number {
    return this.#clients.size
  }

  /** Sets the job count, and sends it to all clients if it changed. */
  set(count: number): void {
    const next = Math.max(1, count)
    if (next === this.#count) return
    this.#count = next
    for (const client of this.#clients) client.tell(next)
  }

  /** Disconnects all clients, and from now on accepts only `token`; undefined rejects all. */
  admit(token: string | undefined): void {
    for (const client of this.#clients) client.end()
    this.#token = token === undefined ? undefined : Buffer.from(token)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const closed = new Promise((resolve) => this.#server.close(resolve))
    this.admit(undefined)
    await closed
    closeSync(this.#directoryFd)
  }

  #accept(clock: Clock, connection: Socket): void {
    // Socket errors are followed by `close`, which cleans up.
    connection.on('error', () => {})
    if (this.#clients.size >= CLIENTS_MAX) {
      connection.destroy()
      return
    }
    const client = new Client(
      connection,
      (word) => this.#isToken(word),
      () => this.#count,
    )
    this.#clients.add(client)
    const deadline = clock.setTimer(HELLO_MS, () => client.endUnknown())
    connection.once('close', () => {
      deadline.cancel()
      this.#clients.delete(client)
    })
  }

  #isToken(word: Buffer): boolean {
    if (this.#token === undefined) return false
    // Pad to equal length for the constant-time comparison.
    const given = Buffer.alloc(this.#token.length)
    word.copy(given)
    return timingSafeEqual(given, this.#token) && word.length === this.#token.length
  }
}

class Client {
  readonly #socket: Socket
  readonly #current: () => number
  #hello: Buffer | undefined = Buffer.alloc(0)
  #told: number | undefined

  constructor(socket: Socket, isToken: (word: Buffer) => boolean, current: () => number) {
    this.#socket = socket
    this.#current = current
    socket.on('data', (bytes: Buffer) => this.#heard(bytes, isToken))
  }

  /** Sends the count. If the client is slow, updates are coalesced and only the latest follows. */
  tell(count: number): void {
    if (this.#hello !== undefined || this.#told === count || this.#socket.writableLength > 0) return
    this.#told = count
    this.#socket.write(`${count}\r\n`, () => this.tell(this.#current()))
  }

  end(): void {
    this.#socket.destroy()
  }

  endUnknown(): void {
    if (this.#hello !== undefined) this.#socket.destroy()
  }

  /** Checks the client's auth token. Later input is discarded, but must be read in order to detect a disconnect. */
  #heard(bytes: Buffer, isToken: (word: Buffer) => boolean): void {
    if (this.#hello === undefined) return
    this.#hello = Buffer.concat([this.#hello, bytes.subarray(0, HELLO_BYTES_MAX + 1)])
    const said = this.#hello.toString('latin1').trimStart()
    const end = said.search(/[\r\n]/)
    if (end === -1 && this.#hello.length <= HELLO_BYTES_MAX) return
    if (end === -1 || !isToken(Buffer.from(said.slice(0, end).trimEnd(), 'latin1'))) {
      this.#socket.destroy()
      return
    }
    this.#hello = undefined
    this.tell(this.#current())
  }
}
