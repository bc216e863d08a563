/**
 * Implements both ends of `/mesh/work/1`, the link between a node and its parent.
 *
 * Handles the hello exchange, calls in both directions and the 30 s idle timeout; the daemon interprets the messages.
 * The link has no keep-alive of its own: the daemon sends `sync` and `desired` every `HEARTBEAT_MS`.
 */
import type { Logger } from 'pino'
import type { z } from 'zod'
import { deadline, type Clock, type Timer } from '../../base/clock.ts'
import { hasCode, isErrorCode, MeshError, messageOf } from '../../base/errors.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { withLastFlag } from '../../base/with-last.ts'
import { WORK_FRAME_BYTES_MAX, type FrameChannel } from '../../wire/codec/frame-channel.ts'
import {
  WorkMessage,
  type NodeRpcCall,
  type DesiredStateMessage,
  type HelloMessage,
  type SyncMessage,
} from '../../wire/work/work-messages.ts'

/** Timeout for receiving the peer's hello message. */
const HELLO_MS_MAX = 10_000
/** Idle time is counted in timer ticks of this length, so that a suspended process does not time out its peer. */
const SILENCE_STEP_MS = 5_000
const SILENCE_STEPS_MAX = 6
/** Maximum number of silent timer ticks for which the peer still counts as alive. Live peers send heartbeats. */
const HEARD_STEPS_MAX = 1
/** Maximum number of pending outgoing calls; further calls fail as busy. */
const CALLS_MAX = 1024
/** Maximum number of concurrent incoming calls; further calls fail as busy. */
const SERVED_MAX = 256
/** Maximum number of buffered responses per call; exceeding it fails the call. */
const UNREAD_ANSWERS_MAX = 4096
const UNREAD_ANSWER_BYTES_MAX = 16 * 1024 * 1024
/** Size limits that the wire schema imposes on an error response. */
const ERROR_TEXT_MAX = 16 * 1024
const ERROR_HINTS_MAX = 16
const ERROR_HINT_TEXT_MAX = 1024

export interface PeerLink {
  readonly peerId: string
  readonly remote: HelloMessage
  /**
   * Schedules a `sync` message. `make` is called once the channel is ready, no earlier than the end of this tick, and
   * may return undefined to send nothing. A newer request replaces a pending one.
   */
  requestSync(make: () => SyncMessage | undefined): void
  /** Schedules a desired-state message to the child, with the same timing and coalescing as `requestSync`. */
  requestDesired(make: () => DesiredStateMessage | undefined): void
  /** Makes a unary call. Throws the peer's `MeshError`, MESH0505 if the link closes, or MESH0303 if busy. */
  call<T>(
    call: NodeRpcCall,
    answer: z.ZodType<T>,
    options: { readonly signal: AbortSignal },
  ): Promise<T>
  /** Makes a streaming call; throws like `call`. Breaking out of the loop or aborting cancels the call at the peer. */
  stream<T>(
    call: NodeRpcCall,
    answer: z.ZodType<T>,
    options: { readonly signal: AbortSignal },
  ): AsyncIterable<T>
  /** Whether a message arrived in the last few seconds, which is stronger evidence of liveness than an open link. */
  readonly isHeard: boolean
  /** Ends the link at once. Idempotent: the first reason counts. */
  close(reason: string): void
  /** Resolves with the reason when the link closes. Never rejects. */
  readonly closed: Promise<string>
}

export interface LinkHandlers {
  readonly onSync?: (message: SyncMessage) => void
  readonly onDesired?: (message: DesiredStateMessage) => void
  /** Handles a call, returning dag-cbor in the method's response schema. `signal` aborts if the caller cancels. */
  readonly onCall: (
    call: NodeRpcCall,
    options: { readonly signal: AbortSignal; readonly peerId: string },
  ) => Promise<Uint8Array<ArrayBuffer>> | AsyncIterable<Uint8Array<ArrayBuffer>>
}

interface LinkDeps {
  readonly channel: FrameChannel
  readonly clock: Clock
  readonly log: Logger
}

/**
 * Exchanges hellos and takes ownership of the channel, even on failure. Throws MESH0120 if the peer disconnects or
 * times out, MESH0123 for a false identity, MESH0210 for a malformed hello, or the error of `judge`.
 */
export async function openPeerLink(
  deps: LinkDeps,
  options: {
    readonly hello: HelloMessage
    /** Throws to reject the peer as a parent or child. */
    readonly judge?: (remote: HelloMessage) => void
    /** Creates the handlers. Called after the hello, before other messages are read and before `openPeerLink` resolves. */
    readonly handlers: (link: PeerLink) => LinkHandlers
    readonly signal: AbortSignal
  },
): Promise<PeerLink> {
  const { channel, clock } = deps
  using limit = deadline(
    clock,
    HELLO_MS_MAX,
    () =>
      new MeshError(
        'MESH0120',
        `${channel.remotePeer} did not say hello within ${HELLO_MS_MAX / 1000} s`,
      ),
    options.signal,
  )
  const onAbort = (): void => channel.close()
  limit.signal.addEventListener('abort', onAbort, { once: true })
  try {
    limit.signal.throwIfAborted()
    // Send our hello before checking the peer's, so that the peer can diagnose a mismatch itself.
    const [received, sent] = await Promise.allSettled([
      channel.receive(),
      channel.send(encodeObject(WorkMessage, options.hello)),
    ])
    limit.signal.throwIfAborted()
    const frame = received.status === 'fulfilled' ? received.value : undefined
    if (frame === undefined)
      throw new MeshError(
        'MESH0120',
        `${channel.remotePeer} hung up before its hello`,
        sent.status === 'rejected' ? { cause: sent.reason } : {},
      )
    const remote = readHello(frame, channel.remotePeer)
    options.judge?.(remote)
    const link = new Link(deps, remote)
    link.start(options.handlers(link))
    return link
  } catch (error) {
    channel.close()
    limit.signal.throwIfAborted()
    throw error
  } finally {
    limit.signal.removeEventListener('abort', onAbort)
  }
}

function readHello(frame: Uint8Array, remotePeer: string): HelloMessage {
  const what = `hello of ${remotePeer}`
  const remote = decodeObject(WorkMessage, frame, what)
  if (remote.type !== 'hello') throw new MeshError('MESH0210', `${what} is a ${remote.type}`)
  if (remote.record.peerId !== remotePeer)
    throw new MeshError(
      'MESH0123',
      `${remotePeer} (${remote.record.name}) says that it is ${remote.record.peerId}`,
    )
  return remote
}

class Link implements PeerLink {
  readonly peerId: string
  readonly remote: HelloMessage
  readonly closed: Promise<string>
  readonly #settleClosed: (reason: string) => void
  readonly #channel: FrameChannel
  readonly #clock: Clock
  readonly #log: Logger
  #reason: string | undefined

  #silentSteps = 0
  #silenceTimer: Timer | undefined

  #makeSync: (() => SyncMessage | undefined) | undefined
  #makeDesired: (() => DesiredStateMessage | undefined) | undefined
  #isStating = false

  #nextCall = 1
  readonly #asked = new Map<number, Answers>()
  readonly #served = new Map<number, AbortController>()

  constructor({ channel, clock, log }: LinkDeps, remote: HelloMessage) {
    const { promise, resolve } = Promise.withResolvers<string>()
    this.closed = promise
    this.#settleClosed = resolve
    this.peerId = channel.remotePeer
    this.remote = remote
    this.#channel = channel
    this.#clock = clock
    this.#log = log.child({ part: 'link', peer: remote.record.name })
  }

  start(handlers: LinkHandlers): void {
    this.#log.info({ peerId: this.peerId, mesh: this.remote.mesh }, 'link opened')
    this.#watchSilence()
    void this.#receiveAll(handlers)
  }

  get isHeard(): boolean {
    return this.#reason === undefined && this.#silentSteps <= HEARD_STEPS_MAX
  }

  requestSync(make: () => SyncMessage | undefined): void {
    this.#makeSync = make
    this.#state()
  }

  requestDesired(make: () => DesiredStateMessage | undefined): void {
    this.#makeDesired = make
    this.#state()
  }

  async call<T>(
    call: NodeRpcCall,
    answer: z.ZodType<T>,
    options: { readonly signal: AbortSignal },
  ): Promise<T> {
    const answers = this.stream(call, answer, options)
    const first = await answers.next()
    if (first.done === true)
      throw new MeshError(
        'MESH0505',
        `${this.remote.record.name} ended ${call.method} without an answer`,
      )
    await answers.return(undefined)
    return first.value
  }

  async *stream<T>(
    call: NodeRpcCall,
    answer: z.ZodType<T>,
    { signal }: { readonly signal: AbortSignal },
  ): AsyncGenerator<T, undefined> {
    signal.throwIfAborted()
    const name = this.remote.record.name
    if (this.#reason !== undefined) throw this.#closedError()
    if (this.#asked.size >= CALLS_MAX)
      throw new MeshError(
        'MESH0303',
        `busy: ${this.#asked.size} calls to ${name} wait for their answers`,
      )
    const id = this.#nextCall++
    const answers = new Answers(name)
    const onAbort = (): void => answers.fail(signal.reason)
    signal.addEventListener('abort', onAbort, { once: true })
    this.#asked.set(id, answers)
    try {
      this.#post({ type: 'call', id, call })
      for (;;) {
        const body = await answers.next()
        if (body === undefined) return
        yield decodeObject(answer, body, `answer of ${name} to ${call.method}`)
      }
    } finally {
      signal.removeEventListener('abort', onAbort)
      this.#asked.delete(id)
      if (!answers.isDone && this.#reason === undefined) this.#post({ type: 'abort', id })
    }
  }

  close(reason: string): void {
    if (this.#reason !== undefined) return
    this.#reason = reason
    this.#silenceTimer?.cancel()
    this.#channel.close()
    for (const answers of this.#asked.values()) answers.fail(this.#closedError())
    for (const controller of this.#served.values()) controller.abort(this.#closedError())
    this.#log.info({ reason }, 'link closed')
    this.#settleClosed(reason)
  }

  async #receiveAll(handlers: LinkHandlers): Promise<void> {
    try {
      for (;;) {
        const frame = await this.#channel.receive()
        if (frame === undefined) break
        this.#silentSteps = 0
        this.#take(decodeObject(WorkMessage, frame, 'message'), handlers)
      }
      this.close('the peer hung up')
    } catch (error) {
      this.#log.error({ err: error }, 'message not taken')
      this.close(`bad message: ${messageOf(error)}`)
    }
  }

  #take(message: WorkMessage, handlers: LinkHandlers): void {
    switch (message.type) {
      case 'hello':
        throw new MeshError('MESH0210', 'a second hello')
      case 'sync':
        handlers.onSync?.(message)
        return
      case 'desired':
        handlers.onDesired?.(message)
        return
      case 'call':
        if (this.#served.has(message.id))
          throw new MeshError('MESH0210', `call ${message.id} twice`)
        void this.#serve(message.id, message.call, handlers)
        return
      case 'answer':
        // An unknown ID belongs to a call that this side has cancelled.
        this.#asked.get(message.id)?.push(message)
        return
      case 'abort':
        this.#served.get(message.id)?.abort(new Error('the caller gave up'))
        return
    }
  }

  async #serve(id: number, call: NodeRpcCall, handlers: LinkHandlers): Promise<void> {
    if (this.#served.size >= SERVED_MAX) {
      const busy = new MeshError(
        'MESH0303',
        `busy: ${this.#served.size} calls of this peer are being answered`,
      )
      this.#post({ type: 'answer', id, body: null, error: wireError(busy), done: true })
      return
    }
    const controller = new AbortController()
    this.#served.set(id, controller)
    try {
      const answers = handlers.onCall(call, { signal: controller.signal, peerId: this.peerId })
      if (Symbol.asyncIterator in answers) {
        let isDone = false
        for await (const { item: body, isLast } of withLastFlag(answers)) {
          controller.signal.throwIfAborted()
          await this.#send({ type: 'answer', id, body, done: isLast })
          isDone = isLast
        }
        if (!isDone) await this.#send({ type: 'answer', id, body: null, done: true })
      } else {
        await this.#send({ type: 'answer', id, body: await answers, done: true })
      }
    } catch (error) {
      if (!controller.signal.aborted) {
        if (!(error instanceof MeshError))
          this.#log.error({ err: error, method: call.method }, 'call failed')
        this.#post({ type: 'answer', id, body: null, error: wireError(error), done: true })
      }
    } finally {
      this.#served.delete(id)
    }
  }

  /** Schedules one state send at the end of this tick, coalescing repeated requests. */
  #state(): void {
    if (this.#isStating || this.#reason !== undefined) return
    this.#isStating = true
    setImmediate(() => void this.#sendState())
  }

  /** Sends state messages one at a time, building each only after the previous one was sent. */
  async #sendState(): Promise<void> {
    try {
      while (this.#reason === undefined) {
        const make = this.#makeDesired ?? this.#makeSync
        if (make === undefined) break
        if (make === this.#makeDesired) this.#makeDesired = undefined
        else this.#makeSync = undefined
        const message = make()
        if (message !== undefined) await this.#send(message)
      }
    } catch (error) {
      // A disconnected peer is not an error worth logging.
      if (this.#reason === undefined && !hasCode(error, 'MESH0505'))
        this.#log.error({ err: error }, 'state not sent')
      this.close(`state not sent: ${messageOf(error)}`)
    } finally {
      this.#isStating = false
    }
  }

  #send(message: WorkMessage): Promise<void> {
    const frame = encodeObject(WorkMessage, message)
    if (frame.byteLength > WORK_FRAME_BYTES_MAX)
      throw new MeshError(
        'MESH0211',
        `a message "${message.type}" of ${frame.byteLength} bytes, the limit is ${WORK_FRAME_BYTES_MAX}`,
      )
    return this.#channel.send(frame)
  }

  /** Sends without waiting for backpressure. The receive loop detects a closed channel. */
  #post(message: WorkMessage): void {
    this.#send(message).catch((error: unknown) =>
      this.#log.debug({ err: error }, 'message not sent'),
    )
  }

  #watchSilence(): void {
    this.#silenceTimer = this.#clock.setTimer(SILENCE_STEP_MS, () => {
      this.#silentSteps += 1
      if (this.#silentSteps < SILENCE_STEPS_MAX) this.#watchSilence()
      else {
        this.close(`silent for ${(SILENCE_STEPS_MAX * SILENCE_STEP_MS) / 1000} s`)
        this.#channel.hangUp?.()
      }
    })
  }

  #closedError(): MeshError {
    return new MeshError(
      'MESH0505',
      `the link to ${this.remote.record.name} closed: ${this.#reason}`,
    )
  }
}

type AnswerMessage = Extract<WorkMessage, { type: 'answer' }>

/** Buffers the responses to one call until the caller reads them. */
class Answers {
  isDone = false
  readonly #peerName: string
  #bodies: Uint8Array[] = []
  #bytes = 0
  #failure: { readonly error: unknown } | undefined
  #wake: (() => void) | undefined

  constructor(peerName: string) {
    this.#peerName = peerName
  }

  push({ body, error, done }: AnswerMessage): void {
    if (this.isDone || this.#failure !== undefined) return
    this.isDone = done
    if (error !== undefined) this.#failure = { error: meshError(error) }
    else if (body !== null) this.#bodies.push(body)
    this.#bytes += body?.byteLength ?? 0
    if (this.#bodies.length > UNREAD_ANSWERS_MAX || this.#bytes > UNREAD_ANSWER_BYTES_MAX) {
      this.#bodies = []
      this.fail(
        new MeshError(
          'MESH0505',
          `answers of ${this.#peerName} were read too slowly: more than ${UNREAD_ANSWERS_MAX}, or ${UNREAD_ANSWER_BYTES_MAX} bytes, waited`,
        ),
      )
    }
    this.#wake?.()
  }

  fail(error: unknown): void {
    if (!this.isDone) this.#failure ??= { error }
    this.#wake?.()
  }

  /** Returns the next response, or undefined at the end. Buffered responses are returned before any error is thrown. */
  async next(): Promise<Uint8Array | undefined> {
    for (;;) {
      const body = this.#bodies.shift()
      if (body !== undefined) {
        this.#bytes -= body.byteLength
        return body
      }
      if (this.#failure !== undefined) throw this.#failure.error
      if (this.isDone) return undefined
      await new Promise<void>((resolve) => {
        this.#wake = resolve
      })
    }
  }
}

type WireError = NonNullable<AnswerMessage['error']>

/** Sanitizes and truncates text to fit the wire schema for errors. */
function cut(text: string, lengthMax: number): string {
  return text.replaceAll('\0', '\u{fffd}').slice(0, lengthMax).toWellFormed()
}

function wireError(error: unknown): WireError {
  return {
    code: error instanceof MeshError ? error.code : 'MESH0001',
    message: cut(messageOf(error), ERROR_TEXT_MAX),
    hints: (error instanceof MeshError ? error.hints : [])
      .slice(0, ERROR_HINTS_MAX)
      .map((hint) => cut(hint, ERROR_HINT_TEXT_MAX)),
  }
}

/** Converts a peer's error to a `MeshError`. An unknown code from a newer peer goes into the message. */
function meshError({ code, message, hints }: WireError): MeshError {
  return isErrorCode(code)
    ? new MeshError(code, message, { hints })
    : new MeshError('MESH0505', `${code}: ${message}`, { hints })
}
