/** A gRPC server over HTTP/2, for connections that the caller has accepted. */
import {
  createServer,
  type Http2Session,
  type IncomingHttpHeaders,
  type ServerHttp2Stream,
} from 'node:http2'
import type { Socket } from 'node:net'
import type { Logger } from 'pino'
import { truncateText } from '../../base/truncate-text.ts'
import { drained } from '../../io/async/drained.ts'
import { GrpcError, grpcErrorOf, STATUS } from './status.ts'

/** Maximum size of a request message. Some clients send 4 MiB of data plus metadata. */
const MESSAGE_BYTES_MAX = 16 * 1024 * 1024
/** Size of the prefix of each message: a compression flag and a length. */
const HEAD_BYTES = 5
const STREAMS_MAX = 1_000
/** HTTP/2 flow control windows, per call and per connection. */
const WINDOW_BYTES = 1024 * 1024
const CONNECTION_WINDOW_BYTES = 16 * WINDOW_BYTES
const SESSION_MIB_MAX = 64
/** Maximum length of the error message. Clients accept 8 KiB of trailers by default. */
const TRAILER_CHARS_MAX = 3_000
/** Idle time before TCP probes, which end the streams of a client whose machine has vanished. */
const KEEP_ALIVE_MS = 60_000
const CONTENT_TYPE = 'application/grpc'

export interface Call {
  readonly headers: IncomingHttpHeaders
  readonly session: Http2Session
  readonly messages: AsyncIterable<Uint8Array>
  /** Aborts with CANCELLED when the client has given up the call, and with UNAVAILABLE when its connection is lost. */
  readonly signal: AbortSignal
}

/** Many small response messages, which are sent in one write. */
export interface MessageBatch {
  readonly batch: readonly Uint8Array[]
}

/** A handler that yields response messages. A large message may be an array of chunks, to avoid a copy. */
export interface Method {
  (call: Call): AsyncIterable<Uint8Array | readonly Uint8Array[] | MessageBatch>
  /** Whether a request message over the size limit is replaced by `OVERSIZED_MESSAGE` instead of failing the call. */
  readonly skipsOversized?: boolean
}

export const OVERSIZED_MESSAGE: Uint8Array = new Uint8Array()

/** Returns a connection handler. `methods` is keyed by path: `/package.Service/Method`. */
export function openGrpc(
  { log }: { readonly log: Logger },
  methods: ReadonlyMap<string, Method>,
): (socket: Socket) => void {
  const server = createServer({
    maxSessionMemory: SESSION_MIB_MAX,
    settings: { initialWindowSize: WINDOW_BYTES, maxConcurrentStreams: STREAMS_MAX },
  })
  server.on('session', (session) => {
    session.setLocalWindowSize(CONNECTION_WINDOW_BYTES)
    session.on('stream', (stream, headers) => void answer({ log, methods }, stream, headers))
  })
  // Clients disconnect routinely, so log only at debug level.
  server.on('sessionError', (error) =>
    log.debug({ err: error }, 'connection of a client broke off'),
  )
  return (socket) => void server.emit('connection', socket.setKeepAlive(true, KEEP_ALIVE_MS))
}

async function answer(
  { log, methods }: { readonly log: Logger; readonly methods: ReadonlyMap<string, Method> },
  stream: ServerHttp2Stream,
  headers: IncomingHttpHeaders,
): Promise<void> {
  const { session } = stream
  if (session === undefined) return
  const gone = new AbortController()
  const onClose = (): void => {
    const isLost = session.closed || session.destroyed
    const status = isLost ? STATUS.unavailable : STATUS.cancelled
    gone.abort(new GrpcError(status, 'the client left'))
  }
  stream.once('close', onClose)
  stream.on('error', () => undefined)
  const path = headers[':path'] ?? ''
  const method = methods.get(path)
  const messages = messagesOf(stream, method?.skipsOversized === true)
  try {
    if (method === undefined)
      throw new GrpcError(STATUS.unimplemented, `${path} is not served here`)
    const call = { headers, session, messages, signal: gone.signal }
    for await (const message of method(call)) {
      if (isGone(stream)) return
      if (!stream.headersSent) stream.respond(HEADERS, { waitForTrailers: true })
      stream.cork()
      for (const piece of framed(message)) stream.write(piece)
      stream.uncork()
      await drained(stream)
    }
    // Do not abort the call's signal on close: nothing listens to it any more, and creating the error is costly.
    stream.off('close', onClose)
    await messages.return(undefined)
    await readToEnd(stream)
    end(stream, { 'grpc-status': STATUS.ok })
  } catch (error) {
    if (isGone(stream)) return
    stream.off('close', onClose)
    const { status, message, details } = grpcErrorOf(error)
    if (status === STATUS.internal) log.error({ err: error, path }, 'call of a client failed')
    end(stream, {
      'grpc-status': status,
      'grpc-message': trailerOf(message),
      ...(details === undefined
        ? {}
        : { 'grpc-status-details-bin': Buffer.from(details).toString('base64') }),
    })
    // The stream closes only when the client's side has been read to its end.
    await messages.return(undefined).catch(() => undefined)
    stream.resume()
  }
}

/** Encodes and shortens an error message. An oversized trailer would close the connection with all its calls. */
function trailerOf(message: string): string {
  for (let chars = TRAILER_CHARS_MAX; ; chars >>= 1) {
    const encoded = encodeURIComponent(truncateText(message, chars).toWellFormed())
    if (encoded.length <= TRAILER_CHARS_MAX) return encoded
  }
}

const HEADERS = { ':status': 200, 'content-type': CONTENT_TYPE }

/** Detects and destroys a closed stream. After a NO_ERROR reset Node keeps it until read, but throws on a response. */
function isGone(stream: ServerHttp2Stream): boolean {
  if (stream.closed) stream.destroy()
  return stream.destroyed
}

function end(stream: ServerHttp2Stream, trailers: Readonly<Record<string, string | number>>): void {
  if (isGone(stream)) return
  if (stream.headersSent) {
    stream.once('wantTrailers', () => stream.sendTrailers(trailers))
    stream.end()
  } else stream.respond({ ...HEADERS, ...trailers }, { endStream: true })
}

/**
 * Waits for the client to end its side. A client that gets the status earlier resets the stream, and HTTP/2 treats many
 * resets as an attack and closes the whole connection.
 */
function readToEnd(stream: ServerHttp2Stream): Promise<void> {
  if (stream.readableEnded || stream.destroyed) return Promise.resolve()
  return new Promise((resolve) => {
    stream.once('end', resolve).once('close', resolve)
    stream.resume()
  })
}

function framed(message: Uint8Array | readonly Uint8Array[] | MessageBatch): Uint8Array[] {
  if ('batch' in message) return [Buffer.concat(message.batch.flatMap(framed))]
  const pieces = message instanceof Uint8Array ? [message] : message
  return [headOf(pieces.reduce((sum, { byteLength }) => sum + byteLength, 0)), ...pieces]
}

function headOf(byteLength: number): Buffer {
  const head = Buffer.allocUnsafe(HEAD_BYTES)
  head[0] = 0
  head.writeUInt32BE(byteLength, 1)
  return head
}

async function* messagesOf(
  stream: ServerHttp2Stream,
  skipsOversized: boolean,
): AsyncGenerator<Uint8Array> {
  let pieces: Buffer[] = []
  let heldBytes = 0
  let skipBytes = 0
  let neededBytes = HEAD_BYTES
  // Keep the stream open for the response if the method stops reading early.
  const read: AsyncIterable<Buffer> = stream.iterator({ destroyOnReturn: false })
  for await (const received of read) {
    const piece = skipBytes === 0 ? received : received.subarray(skipBytes)
    skipBytes -= received.byteLength - piece.byteLength
    if (skipBytes > 0) continue
    pieces.push(piece)
    heldBytes += piece.byteLength
    if (heldBytes < neededBytes) continue
    let held = pieces.length === 1 ? piece : Buffer.concat(pieces)
    for (;;) {
      neededBytes =
        held.byteLength < HEAD_BYTES ? HEAD_BYTES : HEAD_BYTES + lengthOf(held, skipsOversized)
      if (neededBytes > HEAD_BYTES + MESSAGE_BYTES_MAX) {
        skipBytes = Math.max(0, neededBytes - held.byteLength)
        yield OVERSIZED_MESSAGE
      } else if (held.byteLength < neededBytes) break
      else yield held.subarray(HEAD_BYTES, neededBytes)
      held = held.subarray(neededBytes)
    }
    pieces = [held]
    heldBytes = held.byteLength
  }
  if (heldBytes + skipBytes > 0)
    throw new GrpcError(STATUS.invalidArgument, 'the call ends within a message')
}

function lengthOf(head: Buffer, skipsOversized: boolean): number {
  if (head[0] !== 0)
    throw new GrpcError(STATUS.unimplemented, 'messages are taken without compression only')
  const length = head.readUInt32BE(1)
  if (length <= MESSAGE_BYTES_MAX || skipsOversized) return length
  throw new GrpcError(
    STATUS.resourceExhausted,
    `a message has ${length} bytes, at most ${MESSAGE_BYTES_MAX} are taken`,
  )
}
