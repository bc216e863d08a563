/** RPC over one `/mesh/cache/1` stream. The node that opened the stream is the client. */
import type * as z from 'zod'
import { setPeerTimeout, type Clock } from '../../base/clock.ts'
import { isErrorCode, MeshError, messageOf } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { CacheCall, CacheFrame } from '../../wire/caches/cache-messages.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'

/** Maximum number of concurrent calls on a stream; further calls are rejected. */
const CALLS_MAX = 1_024
const MESSAGE_CHARS_MAX = 1_000

type Bytes = Uint8Array<ArrayBuffer>

export class CacheLink {
  /** Resolves when the stream has ended and all calls have failed. */
  readonly closed: Promise<void>
  readonly #clock: Clock
  readonly #channel: FrameChannel
  readonly #name: string
  readonly #asked = new Map<number, PromiseWithResolvers<Uint8Array>>()
  #nextId = 0

  constructor(clock: Clock, channel: FrameChannel, name: string) {
    this.#clock = clock
    this.#channel = channel
    this.#name = name
    this.closed = this.#listen()
  }

  /** Makes a call. Throws the peer's error or MESH0505, and closes the link if there is no response within `limitMs`. */
  async call<T>(call: CacheCall, schema: z.ZodType<T>, limitMs: number): Promise<T> {
    const id = this.#nextId++
    const answer = Promise.withResolvers<Uint8Array>()
    this.#asked.set(id, answer)
    const timer = setPeerTimeout(this.#clock, limitMs, () => this.close())
    try {
      const frame = encodeObject(CacheFrame, {
        type: 'call',
        id,
        call: encodeObject(CacheCall, call),
      })
      this.#channel.send(frame).catch(() => answer.reject(this.#lost()))
      return decodeObject(schema, await answer.promise, `answer of ${this.#name}`)
    } finally {
      timer.cancel()
      this.#asked.delete(id)
    }
  }

  close(): void {
    this.#channel.close()
  }

  async #listen(): Promise<void> {
    for await (const frame of framesOf(this.#channel)) {
      const asked = this.#asked.get(frame.id)
      if (frame.type === 'answer') asked?.resolve(frame.answer)
      else if (frame.type === 'error')
        asked?.reject(
          new MeshError(isErrorCode(frame.code) ? frame.code : 'MESH0505', frame.message),
        )
    }
    for (const asked of this.#asked.values()) asked.reject(this.#lost())
  }

  #lost(): MeshError {
    return new MeshError('MESH0505', `the connection to ${this.#name} was lost`)
  }
}

/** Answers calls until the stream ends; `signal` aborts then. */
export async function serveCalls(
  channel: FrameChannel,
  answer: (call: CacheCall, signal: AbortSignal) => Promise<Bytes>,
): Promise<void> {
  const ended = new AbortController()
  let callCount = 0
  const frameFor = async (id: number, call: Uint8Array): Promise<CacheFrame> => {
    try {
      if (callCount > CALLS_MAX) throw new MeshError('MESH0605', `${CALLS_MAX} calls are under way`)
      const asked = decodeObject(CacheCall, call, 'call for a cache')
      return { type: 'answer', id, answer: await answer(asked, ended.signal) }
    } catch (error) {
      const code = error instanceof MeshError ? error.code : 'MESH0505'
      const message = truncateText(messageOf(error), MESSAGE_CHARS_MAX).toWellFormed()
      return { type: 'error', id, code, message }
    }
  }
  for await (const frame of framesOf(channel)) {
    if (frame.type !== 'call') break
    callCount += 1
    const replied = frameFor(frame.id, frame.call)
      .then((reply) => channel.send(encodeObject(CacheFrame, reply)))
      .catch(() => channel.close())
      .finally(() => (callCount -= 1))
    // Backpressure: stop reading calls from a peer that does not read its responses.
    if (callCount > CALLS_MAX) await replied
  }
  ended.abort(new MeshError('MESH0304', 'the caller left'))
}

/** Yields decoded frames. Closes the channel when the stream ends or a frame is malformed. */
async function* framesOf(channel: FrameChannel): AsyncGenerator<CacheFrame> {
  try {
    for (let bytes = await channel.receive(); bytes !== undefined; bytes = await channel.receive())
      yield decodeObject(CacheFrame, bytes, 'frame for a cache')
  } catch (error) {
    if (!(error instanceof MeshError)) throw error
  } finally {
    channel.close()
  }
}
