/**
 * A minimal HTTP GET that reads the body from the socket into a reused buffer. It accepts only what a node sends:
 * exactly the requested bytes, with a content length. For any other response the caller falls back to a slower client.
 */
import { connect, type OnReadOpts, type Socket } from 'node:net'
import { createSecureContext, TLSSocket } from 'node:tls'
import type { Digest } from '../../wire/digest.ts'
import { certificateFault, connectPinned } from '../../io/net/pinned-tls.ts'

const BUFFER_BYTES = 1024 * 1024
/** So much is passed on at once: the bytes are still in the cache of the processor. */
const PIECE_BYTES = 256 * 1024
const HEAD_BYTES_MAX = 16 * 1024
const HEAD_END = '\r\n\r\n'

/** Where a server has a file, and what it wants to be shown. */
export interface HttpPlace {
  readonly host: string
  readonly port: number
  /** As it is sent: encoded. */
  readonly path: string
  readonly headers: Readonly<Record<string, string>>
  /** For https: the certificate that the server must show, and that of this side as PEM. */
  readonly tls?: {
    readonly certificate: Digest
    readonly own: { readonly key: string; readonly certificate: string }
  }
}

/** Bytes of a file from `startBytes` to its end at `endBytes`. */
export interface Rest {
  readonly startBytes: number
  readonly endBytes: number
}

/**
 * Gives the bytes to `take`, in order; each piece is valid until it returns. Resolves with undefined when all came,
 * otherwise with what the server did instead. Rejects with what `take` throws. An abort ends it at once.
 */
export async function getRest(
  place: HttpPlace,
  rest: Rest,
  take: (bytes: Uint8Array) => void,
  signal: AbortSignal,
): Promise<string | undefined> {
  const body = new Body(rest, take)
  const outcome = Promise.withResolvers<string | undefined>()
  let isOver = false
  /** Nothing is taken after it. */
  const end = (settle: () => void): void => {
    if (isOver) return
    isOver = true
    settle()
    socket.destroy()
  }
  const attempt = (act: () => void): void => {
    try {
      if (!isOver) act()
    } catch (error) {
      end(() => (error instanceof Refusal ? outcome.resolve(error.message) : outcome.reject(error)))
    }
  }
  const onread: OnReadOpts = {
    buffer: () => body.room,
    callback(byteCount) {
      attempt(() => {
        if (body.add(byteCount)) end(() => outcome.resolve(undefined))
      })
      return true
    },
  }
  const socket = open(place, onread, () =>
    attempt(() => {
      if (place.tls !== undefined && socket instanceof TLSSocket) {
        const fault = certificateFault(socket, place.tls.certificate)
        if (fault !== undefined) throw new Refusal(fault)
      }
      socket.write(requestFor(place, rest))
    }),
  )
  const broken = (why?: string): void =>
    attempt(() => {
      body.flush()
      const wantedBytes = rest.endBytes - rest.startBytes
      throw new Refusal(why ?? `ended after ${body.takenBytes} of ${wantedBytes} bytes`)
    })
  socket.on('error', (error) => broken(error.message))
  socket.once('close', () => broken())
  const stop = (): void => void socket.destroy()
  signal.addEventListener('abort', stop, { once: true })
  if (signal.aborted) stop()
  try {
    return await outcome.promise
  } finally {
    signal.removeEventListener('abort', stop)
  }
}

function open({ host, port, tls }: HttpPlace, onread: OnReadOpts, onReady: () => void): Socket {
  if (tls === undefined) {
    return connect({ host, port, onread, noDelay: true }).once('connect', onReady)
  }
  const secureContext = createSecureContext({ key: tls.own.key, cert: tls.own.certificate })
  return connectPinned({ host, port, secureContext, onread }).once('secureConnect', onReady)
}

function requestFor({ host, port, path, headers }: HttpPlace, { startBytes }: Rest): string {
  const lines = [
    `GET ${path} HTTP/1.1`,
    `host: ${host.includes(':') ? `[${host}]` : host}:${port}`,
    'accept-encoding: identity',
    'connection: close',
    ...Object.entries(headers).map(([name, value]) => `${name}: ${value}`),
    ...(startBytes > 0 ? [`range: bytes=${startBytes}-`] : []),
  ]
  return `${lines.join('\r\n')}${HEAD_END}`
}

/** The server did not answer as it should. */
class Refusal extends Error {}

class Body {
  readonly #rest: Rest
  readonly #take: (bytes: Uint8Array) => void
  readonly #buffer = Buffer.allocUnsafeSlow(BUFFER_BYTES)
  /** The bytes of the buffer from here to `endAt` were not passed on yet. */
  #startAt = 0
  #endAt = 0
  #hasHead = false
  takenBytes = 0

  constructor(rest: Rest, take: (bytes: Uint8Array) => void) {
    this.#rest = rest
    this.#take = take
  }

  /** Where the next bytes are to be written. Never empty. */
  get room(): Uint8Array {
    return this.#buffer.subarray(this.#endAt)
  }

  /** So many bytes are in the room. True when they were the last. */
  add(byteCount: number): boolean {
    this.#endAt += byteCount
    if (!this.#hasHead && !this.#readHead()) return false
    const missingBytes = this.#rest.endBytes - this.#rest.startBytes - this.takenBytes
    const heldBytes = this.#endAt - this.#startAt
    if (heldBytes > missingBytes) throw new Refusal('sent more than it announced')
    if (heldBytes < missingBytes && heldBytes < PIECE_BYTES) return false
    this.flush()
    return heldBytes === missingBytes
  }

  /** Passes on what is there. */
  flush(): void {
    const bytes = this.#buffer.subarray(this.#startAt, this.#endAt)
    this.#startAt = 0
    this.#endAt = 0
    if (!this.#hasHead || bytes.byteLength === 0) return
    this.#take(bytes)
    this.takenBytes += bytes.byteLength
  }

  #readHead(): boolean {
    const length = this.#buffer.subarray(0, this.#endAt).indexOf(HEAD_END)
    if (length < 0 && this.#endAt <= HEAD_BYTES_MAX) return false
    if (length < 0 || length > HEAD_BYTES_MAX)
      throw new Refusal(`sent more than ${HEAD_BYTES_MAX} bytes of headers`)
    checkHead(this.#buffer.toString('latin1', 0, length), this.#rest)
    this.#hasHead = true
    this.#startAt = length + HEAD_END.length
    return true
  }
}

/** Throws a Refusal unless exactly the rest follows, as it is. */
function checkHead(text: string, { startBytes, endBytes }: Rest): void {
  const [first = '', ...lines] = text.split('\r\n')
  const status = /^HTTP\/1\.1 (\d{3})(?: |$)/.exec(first)?.[1]
  if (status !== (startBytes > 0 ? '206' : '200'))
    throw new Refusal(`answered ${status ?? JSON.stringify(first.slice(0, 40))}`)
  const headers = new Map(
    lines.map((line) => {
      const colon = line.indexOf(':')
      return [line.slice(0, colon).toLowerCase(), line.slice(colon + 1).trim()]
    }),
  )
  const encoding = headers.get('transfer-encoding') ?? headers.get('content-encoding') ?? 'identity'
  if (encoding !== 'identity') throw new Refusal(`sent the encoding ${encoding.slice(0, 40)}`)
  const length = headers.get('content-length')
  if (length !== String(endBytes - startBytes))
    throw new Refusal(`announced ${length ?? 'no number of'} bytes of ${endBytes - startBytes}`)
  const range = headers.get('content-range')
  if (startBytes > 0 && range?.startsWith(`bytes ${startBytes}-`) !== true)
    throw new Refusal(`answered ${range ?? 'no range'} when asked from ${startBytes}`)
}
