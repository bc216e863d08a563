/**
 * The client of the daemon's HTTP API (wire/routes/route-table.ts): parses responses and turns problem documents into errors.
 *
 * Every call of this API is safe to repeat. When the connection is lost because the daemon was killed or restarts, the
 * client retries for a while, since accepted requests survive a restart.
 */
import { request as httpRequest, type IncomingMessage } from 'node:http'
import { Readable } from 'node:stream'
import type { z } from 'zod'
import { backoffMs } from '../../base/backoff.ts'
import { idleDeadline, sleep } from '../../base/clock.ts'
import { EXIT, hasCode, isErrorCode, MeshError, messageOf } from '../../base/errors.ts'
import { CLIENT_VERIFIES_HEADER, type Digest } from '../../wire/core/digest.ts'
import { Event, PARTIAL_VIEW_HEADER, PREFER_RETURN_MINIMAL, Problem } from '../../wire/api/api.ts'
import type { Arguments } from '../invocation/command.ts'
import { printLines, type Context } from '../invocation/context.ts'
import { selectDaemonTransport } from '../remote/select-transport.ts'
import { UnknownDaemonError } from '../invocation/report-error.ts'
import type { OutgoingCall, DaemonTransport } from '../remote/transport.ts'
import { openHttpChannel } from '../../io/net/http-channel.ts'
import { sendRequestBody } from '../../io/net/request-body.ts'
import type { ChannelOptions } from '../../io/net/stream-channel.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import {
  pathOf,
  fillPath,
  type UncheckedArguments,
  type ApiPath,
} from '../../wire/routes/route-path.ts'
import type { CallArguments, JsonRouteName, Last, Reader } from '../../wire/routes/route-types.ts'
import { ignoreNotFound } from './not-found.ts'
import { userAgentOf } from '../../wire/trust/protocol-version.ts'
import { packageVersion } from '../../io/package-version.ts'
import { tryParseJson } from '../../base/json.ts'

const USER_AGENT = userAgentOf(packageVersion())

const ANSWER_BYTES_MAX = 256 * 1024 * 1024
/** A daemon that neither accepts nor sends a byte for this long counts as hung. */
const SILENCE_MS_MAX = 120_000
/** A body in memory is sent in pieces of this size, so that the client notices progress after each. */
const PIECE_BYTES = 64 * 1024
/** How long to retry a lost connection to the daemon. Commands that follow a request use the longer limit below. */
const PATIENCE_MS = 3000
export const FOLLOW_RECONNECT_TIMEOUT_MS = 120_000
const RECONNECT = { firstMs: 100, maxMs: 3000 } as const
const LOST = [
  'ECONNREFUSED',
  'ECONNRESET',
  'ENOENT',
  'EPIPE',
  // Network errors, which occur only when the node is on another machine.
  'EHOSTUNREACH',
  'ENETUNREACH',
  'ETIMEDOUT',
] as const

export interface RequestOptions {
  readonly method?: 'GET' | 'POST' | 'PUT'
  /** The request body: bytes, or a function that opens a new stream for each attempt. */
  readonly body?: Uint8Array | (() => AsyncIterable<Uint8Array>)
  readonly contentType?: string
  /** Length of a streamed body. */
  readonly contentLength?: number
  /** The `content-range` header, for resuming the upload of a blob (RFC 9110, 14.4). */
  readonly contentRange?: string
  /** Disables retries after a lost connection, for callers that resume on their own. */
  readonly isTriedOnce?: boolean
  /** Disables the idle timeout, for responses that may take arbitrarily long. */
  readonly isLong?: boolean
  /** Set if the command displays the response. A response that covers only part of the mesh is noted on stderr. */
  readonly isShown?: boolean
  /** The digest that this request's signature covers, if it cannot be derived from the path and body. */
  readonly scope?: OutgoingCall['scope']
  /** Asks the daemon to hash its copy of the blob before it answers (`cache-control: no-cache`). */
  readonly isFresh?: boolean
  /** Omits job events from a request's event stream. */
  readonly isBrief?: boolean
  /** A bearer token to send in place of the caller's own credentials. */
  readonly token?: string | undefined
  readonly signal?: AbortSignal | undefined
}

type CallOptions = Pick<RequestOptions, 'scope' | 'isLong' | 'isShown' | 'isTriedOnce' | 'signal'>

export class Client implements Disposable {
  readonly context: Context
  readonly #route: DaemonTransport
  readonly #patienceMs: number

  /** Takes ownership of `route`. */
  constructor(
    context: Context,
    route: DaemonTransport,
    { patienceMs }: { readonly patienceMs: number },
  ) {
    this.context = context
    this.#route = route
    this.#patienceMs = patienceMs
  }

  [Symbol.dispose](): void {
    this.#route[Symbol.dispose]()
  }

  get isHere(): boolean {
    return this.#route.isHere
  }

  /** Returns a bearer token, optionally limited to the call with digest `subject`. Undefined if the daemon issues it. */
  async pass(lifeMs: number, subject: Digest | null = null): Promise<string | undefined> {
    await this.#route.renew?.(lifeMs)
    return this.#route.pass(lifeMs, subject)
  }

  /** Calls a route of the table, and parses its response. */
  call<N extends JsonRouteName, Output, Input>(
    route: N,
    schema: Reader<N, Output, Input>,
    ...given: Last<CallArguments<N> & CallOptions>
  ): Promise<Output> {
    const all: UncheckedArguments & CallOptions = given[0] ?? {}
    const { id: _id, query: _query, body, ...options } = all
    const path = fillPath(route, all)
    if (route.startsWith('GET ')) return this.json(schema, path, options)
    return this.send(schema, route.startsWith('PUT ') ? 'PUT' : 'POST', path, body, options)
  }

  /** Sends a request (GET by default) and parses the JSON response. `call` is for routes that take JSON or no body. */
  async json<T>(
    schema: z.ZodType<T>,
    path: ApiPath<NoInfer<T>>,
    options: RequestOptions = {},
  ): Promise<T> {
    const ask = async (): Promise<Buffer> => {
      using limit = idleDeadline(
        this.context.clock,
        options.isLong === true ? Infinity : SILENCE_MS_MAX,
        () =>
          new MeshError(
            'MESH0101',
            `the daemon was silent for ${SILENCE_MS_MAX / 1000} s at ${path}`,
          ),
        options.signal,
      )
      const { signal, heard } = limit
      const response = await this.#open(path, { ...options, signal }, heard)
      const subtree = response.headers[PARTIAL_VIEW_HEADER]
      if (options.isShown === true && subtree !== undefined)
        await printLines(this.context.stderr, [
          `note: the root is unreachable: this covers only ${String(subtree)}`,
        ])
      return await readWhole(response, heard)
    }
    const patienceMs = options.isTriedOnce === true ? 0 : this.#patienceMs
    return parseAnswer(schema, await this.#patiently(options.signal, ask, patienceMs), path)
  }

  send<T>(
    schema: z.ZodType<T>,
    method: 'POST' | 'PUT',
    path: string,
    value?: unknown,
    options: CallOptions = {},
  ): Promise<T> {
    return this.json(schema, path, {
      ...options,
      method,
      ...(value === undefined
        ? {}
        : { body: Buffer.from(JSON.stringify(value)), contentType: 'application/json' }),
    })
  }

  /** Returns a blob's size, making the daemon fetch the blob if needed. Throws MESH0501 or MESH0601 if no node has it. */
  async sizeOf(digest: Digest): Promise<number> {
    // Use GET, because an error response to HEAD has no body with the reason.
    const response = await this.#patiently(undefined, () =>
      this.#open(pathOf('GET /cas/{hex}', { id: digest, query: { fetch: '1' } }), {}),
    )
    response.destroy()
    const length = response.headers['content-length']
    if (length === undefined)
      throw new MeshError('MESH0001', `GET /cas/${digest} has no content-length`)
    return Number(length)
  }

  /** Returns a blob's size if the daemon's own store has it. */
  async storedSizeOf(digest: Digest): Promise<number | undefined> {
    const path = pathOf('GET /cas/{hex}', { id: digest })
    const response = await ignoreNotFound(this.#patiently(undefined, () => this.#open(path, {})))
    response?.destroy()
    const length = response?.headers['content-length']
    return length === undefined ? undefined : Number(length)
  }

  /** Streams a blob from anywhere in the mesh. The caller must verify the digest. */
  readonly blob = (
    {
      digest,
      size,
      isTree = false,
      within,
    }: {
      readonly digest: Digest
      readonly size?: number
      readonly isTree?: boolean
      /** A tree that contains the blob. Small files are located through their tree. */
      readonly within?: Digest | undefined
    },
    signal?: AbortSignal,
  ): AsyncIterable<Uint8Array> => {
    const query = { fetch: '1', size, tree: isTree ? '1' : undefined, within }
    return this.stream(pathOf('GET /cas/{hex}', { id: digest, query }), signal)
  }

  /** Opens a file that the daemon may still be fetching, so that its errors only break the response. The caller destroys it. */
  openEarly(digest: Digest, size: number | undefined): Promise<IncomingMessage> {
    const path = pathOf('GET /cas/{hex}', { id: digest, query: { fetch: '1', early: '1', size } })
    return this.#patiently(undefined, () => this.#open(path, {}))
  }

  /** Reports that the bytes received for a digest were wrong: the daemon hashes its copy, and drops it if it is damaged. */
  async complain(digest: Digest): Promise<void> {
    const response = await this.#open(pathOf('GET /cas/{hex}', { id: digest }), { isFresh: true })
    response.destroy()
  }

  /** Opens a route whose two bodies stay open. */
  channel(path: string, options: ChannelOptions, signal: AbortSignal): Promise<FrameChannel> {
    return this.#patiently(signal, async () => {
      const aim = await this.#route.aim({ method: 'POST', path, text: '', isLong: true })
      return openHttpChannel({ ...aim, path, signal }, options, (refusal) =>
        problemOf(refusal, `POST ${path}`),
      )
    })
  }

  /** Streams a response body. Throws ECONNRESET if the body is truncated. */
  async *stream(
    path: string,
    signal?: AbortSignal,
    options: Omit<RequestOptions, 'signal' | 'isShown'> = {},
  ): AsyncIterable<Uint8Array> {
    const patienceMs = options.isTriedOnce === true ? 0 : this.#patienceMs
    const response = await this.#patiently(
      signal,
      () => this.#open(path, { ...options, signal }),
      patienceMs,
    )
    for await (const piece of response) if (piece instanceof Uint8Array) yield piece
  }

  /**
   * Streams all events of a request until `end`. The stream restarts after a lost connection, so events may repeat.
   * Returns without an error when `signal` aborts.
   */
  async *events(
    requestId: string,
    signal: AbortSignal,
    onLost: () => void,
    options: Pick<RequestOptions, 'isBrief'> = {},
  ): AsyncIterable<Event> {
    while (!signal.aborted) {
      try {
        for await (const line of linesOf(
          this.stream(pathOf('GET /api/requests/{id}/events', { id: requestId }), signal, options),
        )) {
          const event = parseEvent(line)
          if (event === undefined) continue
          yield event
          if (event.type === 'end') return
        }
      } catch (error) {
        if (signal.aborted) return
        if (!isLost(error)) throw error
      }
      if (signal.aborted) return
      onLost()
      await sleep(this.context.clock, backoffMs(this.context.random, 1, RECONNECT), signal).catch(
        () => undefined,
      )
    }
  }

  /** Retries `work` while the daemon is unreachable, for up to `patienceMs` after the first lost connection. */
  async #patiently<T>(
    signal: AbortSignal | undefined,
    work: () => Promise<T>,
    patienceMs = this.#patienceMs,
  ): Promise<T> {
    const { clock, random } = this.context
    let giveUpAtMs: number | undefined
    for (let attempt = 1; ; attempt++) {
      try {
        return await work()
      } catch (error) {
        signal?.throwIfAborted()
        giveUpAtMs ??= clock.nowMs() + patienceMs
        if (!isLost(error) || clock.nowMs() >= giveUpAtMs) throw unavailable(error, patienceMs)
        await sleep(clock, backoffMs(random, attempt, RECONNECT), signal)
        await this.#route.lookAgain()
      }
    }
  }

  /** Sends a request and resolves when the response headers arrive. Throws for a status of 400 or above. */
  async #open(
    path: string,
    options: RequestOptions,
    onSent: () => void = () => undefined,
  ): Promise<IncomingMessage> {
    const { body, contentType, contentRange, method = 'GET' } = options
    // With an empty name in the path, the daemon would return the whole collection.
    if (NAMELESS.test(path))
      throw new MeshError('MESH0601', 'the name or id is empty', {
        hints: ['a variable of the shell may have no value'],
      })
    const { gone } = this.context
    gone?.throwIfAborted()
    const signal = AbortSignal.any([options.signal, gone].filter((one) => one !== undefined))
    const length = body instanceof Uint8Array ? body.byteLength : options.contentLength
    const text =
      contentType === 'application/json' && body instanceof Uint8Array
        ? Buffer.from(body).toString()
        : ''
    const { scope, isLong } = options
    const aim = await this.#route.aim({ method, path, text, scope, isLong })
    const { promise, resolve, reject } = Promise.withResolvers<IncomingMessage>()
    const request = httpRequest({
      ...aim,
      method,
      path,
      headers: {
        ...aim.headers,
        'user-agent': USER_AGENT,
        ...(options.token === undefined ? {} : { authorization: `Bearer ${options.token}` }),
        ...(contentType === undefined ? {} : { 'content-type': contentType }),
        ...(contentRange === undefined ? {} : { 'content-range': contentRange }),
        ...(length === undefined ? {} : { 'content-length': length }),
        ...(options.isBrief === true ? { prefer: PREFER_RETURN_MINIMAL } : {}),
        ...(path.startsWith('/cas/') ? { [CLIENT_VERIFIES_HEADER]: '1' } : {}),
        ...(options.isFresh === true ? { 'cache-control': 'no-cache' } : {}),
      },
      signal,
    })
    request.once('response', resolve)
    request.on('error', (error) => reject(signal.aborted ? signal.reason : error))
    if (typeof body === 'function' || (body?.byteLength ?? 0) > PIECE_BYTES) {
      // An early error response takes precedence over the broken pipe that follows it.
      sendRequestBody(request, Readable.from(told(piecesOf(body), onSent, length))).catch(
        (error: unknown) => {
          if (!hasCode(error, ...LOST, 'ERR_STREAM_PREMATURE_CLOSE')) reject(error)
        },
      )
    } else request.end(body)
    const response = await promise
    if ((response.statusCode ?? 0) >= 400) throw await problemOf(response, `${method} ${path}`)
    return response
  }
}

/** Matches a resource path whose name or id is empty. */
const NAMELESS = /^\/api\/\w+\/(?:[/?]|$)/

/** Connects to the node selected by the arguments and environment. Throws the errors of `selectDaemonTransport`. */
export async function openClient(
  context: Context,
  args: Arguments,
  options: { readonly patienceMs: number } = { patienceMs: PATIENCE_MS },
): Promise<Client> {
  return new Client(context, await selectDaemonTransport(context, args), options)
}

const isDisconnection = (error: unknown): boolean => hasCode(error, ...LOST)

/** Returns whether the error is retryable: a broken connection, or a daemon that is stopping or overloaded. */
function isLost(error: unknown): boolean {
  if (isDisconnection(error)) return true
  return error instanceof MeshError && (error.code === 'MESH0108' || error.code === 'MESH0605')
}

function unavailable(error: unknown, patienceMs: number): unknown {
  return isDisconnection(error)
    ? new MeshError(
        'MESH0101',
        `the connection to the daemon was lost and not restored within ${patienceMs / 1000} s: ${messageOf(error)}`,
        { cause: error },
      )
    : error
}

async function* piecesOf(body: RequestOptions['body']): AsyncGenerator<Uint8Array> {
  if (typeof body === 'function') yield* body()
  else if (body !== undefined)
    for (let at = 0; at < body.byteLength; at += PIECE_BYTES)
      yield body.subarray(at, at + PIECE_BYTES)
}

/** Calls `onSent` for each piece when the next one is requested: the piece is then being sent. */
async function* told(
  pieces: AsyncIterable<Uint8Array>,
  onSent: () => void,
  lengthBytes = 0,
): AsyncGenerator<Uint8Array> {
  let sentBytes = 0
  for await (const piece of pieces) {
    yield piece
    sentBytes += piece.byteLength
    onSent()
  }
  // The daemon would wait for the rest.
  if (sentBytes < lengthBytes)
    throw new MeshError(
      'MESH0502',
      `an upload ended after ${sentBytes} of ${lengthBytes} bytes: a file has changed since it was hashed`,
    )
}

async function readWhole(
  response: IncomingMessage,
  onPiece: () => void = () => undefined,
): Promise<Buffer> {
  const pieces: Uint8Array[] = []
  let length = 0
  for await (const piece of response) {
    if (!(piece instanceof Uint8Array)) continue
    onPiece()
    length += piece.byteLength
    if (length > ANSWER_BYTES_MAX)
      throw new MeshError('MESH0211', `the answer of the daemon is over ${ANSWER_BYTES_MAX} bytes`)
    pieces.push(piece)
  }
  return Buffer.concat(pieces)
}

function parseAnswer<T>(schema: z.ZodType<T>, bytes: Buffer, path: string): T {
  const parsed = schema.safeParse(tryParseJson(bytes))
  if (parsed.success) return parsed.data
  const [issue] = parsed.error.issues
  throw new MeshError(
    'MESH0121',
    `the daemon's answer to ${path} is not what this version of mesh expects: ${issue?.path.join('.')}: ${issue?.message}`,
  )
}

/** Parses an event. Returns undefined for an unknown event type from a newer daemon. */
function parseEvent(line: string): Event | undefined {
  const value = tryParseJson(line)
  const parsed = Event.safeParse(value)
  if (parsed.success) return parsed.data
  const type =
    typeof value === 'object' && value !== null && 'type' in value ? value.type : undefined
  if (typeof type === 'string' && !KNOWN_EVENTS.has(type)) return undefined
  throw new MeshError(
    'MESH0121',
    `an event of the daemon is not what this version of mesh expects: ${parsed.error.issues[0]?.message}`,
  )
}

const KNOWN_EVENTS: ReadonlySet<string> = new Set(
  Event.options.map((option) => option.shape.type.value),
)

/** Splits a byte stream into complete, non-empty lines. */
export async function* linesOf(pieces: AsyncIterable<Uint8Array>): AsyncIterable<string> {
  let rest: Buffer = Buffer.alloc(0)
  for await (const piece of pieces) {
    rest = rest.byteLength === 0 ? Buffer.from(piece) : Buffer.concat([rest, piece])
    if (rest.byteLength > ANSWER_BYTES_MAX)
      throw new MeshError('MESH0211', 'an event of the daemon is too long')
    let start = 0
    for (let end = rest.indexOf(10); end !== -1; end = rest.indexOf(10, start)) {
      if (end > start) yield rest.toString('utf8', start, end)
      start = end + 1
    }
    rest = rest.subarray(start)
  }
}

async function problemOf(response: IncomingMessage, what: string): Promise<Error> {
  const bytes = await readWhole(response)
  const status = response.statusCode ?? 0
  const parsed = Problem.safeParse(tryParseJson(bytes))
  if (!parsed.success) {
    if (status === 404) return new MeshError('MESH0601', `${what}: not found`)
    return new MeshError(
      'MESH0001',
      `${what}: the daemon answered ${status}: ${bytes.toString('utf8', 0, 500)}`,
    )
  }
  const { code, detail, where, hints } = parsed.data
  if (isErrorCode(code))
    return new MeshError(code, detail, { ...(where === undefined ? {} : { where }), hints })
  return new UnknownDaemonError(code, detail, { where, hints, exit: exitOf(status) })
}

/** Maps an HTTP status to an exit code, for error codes that this version does not know. */
function exitOf(status: number): number {
  switch (status) {
    case 401:
    case 403:
      return EXIT.denied
    case 404:
      return EXIT.notFound
    case 429:
    case 502:
    case 503:
    case 504:
      return EXIT.temporary
    case 507:
      return EXIT.noSpace
    default:
      return status < 500 ? EXIT.usage : EXIT.internal
  }
}
