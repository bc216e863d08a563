/**
 * Reads what the go command sends to its GOCACHEPROG (https://pkg.go.dev/cmd/go/internal/cacheprog): lines of JSON with
 * empty lines between them. A body follows its request as one JSON string in base64, unless it is empty.
 */
import * as z from 'zod'
import { MeshError } from '../../../base/errors.ts'

const LINE_BYTES_MAX = 64 * 1024
const NEWLINE = 0x0a
const QUOTE = 0x22

const Id = z
  .base64()
  .max(128)
  .transform((text) => Buffer.from(text, 'base64').toString('hex'))

const GoCacheRequest = z.object({
  ID: z.int(),
  Command: z.string(),
  ActionID: Id.optional(),
  OutputID: Id.optional(),
  BodySize: z.int().min(0).default(0),
})
/** A request from the go command, with its ids converted to hex. */
export type GoCacheRequest = z.infer<typeof GoCacheRequest>

export class GoCacheRequestReader {
  readonly #input: AsyncIterator<Buffer>
  #pending: Buffer = Buffer.alloc(0)
  #body: 'none' | 'due' | 'begun' = 'none'

  constructor(input: AsyncIterable<Buffer>) {
    this.#input = input[Symbol.asyncIterator]()
  }

  /** Returns the next request, skipping any unread body, or undefined at the end of input. Throws MESH0210. */
  async next(): Promise<GoCacheRequest | undefined> {
    while ((await this.#bodyText()) !== undefined);
    let line = ''
    for (;;) {
      const piece = await this.#upTo(NEWLINE)
      if (piece === undefined) return undefined
      line += piece.text
      if (line.length > LINE_BYTES_MAX) throw notOfGo(line)
      if (!piece.isLast || line.trim() === '') continue
      const request = parseRequest(line)
      if (request.BodySize > 0) this.#body = 'due'
      return request
    }
  }

  /** Streams the last request's body, which may be hundreds of megabytes for a linked program. */
  async *body(): AsyncIterable<Uint8Array> {
    let rest = ''
    for (let text; (text = await this.#bodyText()) !== undefined;) {
      rest += text
      const whole = rest.length - (rest.length % 4)
      yield Buffer.from(rest.slice(0, whole), 'base64')
      rest = rest.slice(whole)
    }
  }

  async #bodyText(): Promise<string | undefined> {
    while (this.#body !== 'none') {
      const piece = await this.#upTo(QUOTE)
      const isInside = this.#body === 'begun'
      if (piece === undefined) this.#body = 'none'
      else if (piece.isLast) this.#body = isInside ? 'none' : 'begun'
      if (isInside) return piece?.text
    }
    return undefined
  }

  /** Reads the next chunk up to the delimiter `end`, which is consumed. Returns undefined at the end of input. */
  async #upTo(
    end: number,
  ): Promise<{ readonly text: string; readonly isLast: boolean } | undefined> {
    if (this.#pending.byteLength === 0) {
      const read = await this.#input.next()
      if (read.done === true) return undefined
      this.#pending = read.value
    }
    const at = this.#pending.indexOf(end)
    const length = at === -1 ? this.#pending.byteLength : at
    const text = this.#pending.toString('latin1', 0, length)
    this.#pending = this.#pending.subarray(length + 1)
    return { text, isLast: at !== -1 }
  }
}

function parseRequest(line: string): GoCacheRequest {
  try {
    return GoCacheRequest.parse(JSON.parse(line))
  } catch (error) {
    throw notOfGo(line, error)
  }
}

const notOfGo = (line: string, cause?: unknown): MeshError =>
  new MeshError('MESH0210', `this is no request of the go command: ${line.trim().slice(0, 100)}`, {
    cause,
  })
