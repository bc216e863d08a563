/** Reads the primitives of Nix's wire format: 64-bit integers and length-prefixed strings. */
import {
  checkNarPadding,
  decodeNarNumber,
  malformedNarError,
  paddingOf,
} from '../../formats/nar-parser.ts'

/** Reads integers, strings and file contents from a stream. Never waits for more bytes than requested. */
export class ByteReader {
  readonly #source: AsyncIterator<Uint8Array>
  #piece: Buffer = Buffer.alloc(0)
  #at = 0

  constructor(source: AsyncIterable<Uint8Array>) {
    this.#source = source[Symbol.asyncIterator]()
  }

  async close(): Promise<void> {
    await this.#source.return?.()
  }

  async isAtEnd(): Promise<boolean> {
    return !(await this.#fill())
  }

  /** Ensures that the buffer has unread bytes. Returns false at the end of the stream. */
  async #fill(): Promise<boolean> {
    while (this.#at === this.#piece.byteLength) {
      const next = await this.#source.next()
      if (next.done === true) return false
      const { buffer, byteOffset, byteLength } = next.value
      this.#piece = Buffer.from(buffer, byteOffset, byteLength)
      this.#at = 0
    }
    return true
  }

  /** Reads exactly `count` bytes into a new buffer. */
  async bytes(count: number): Promise<Buffer> {
    if (this.#piece.byteLength - this.#at >= count) {
      this.#at += count
      return Buffer.from(this.#piece.subarray(this.#at - count, this.#at))
    }
    const pieces: Buffer[] = []
    for await (const piece of this.content(count)) pieces.push(Buffer.from(piece))
    return Buffer.concat(pieces)
  }

  /** Streams the next `count` bytes. Each chunk is valid only until the next is read. */
  async *content(count: number): AsyncGenerator<Uint8Array> {
    for (let left = count; left > 0;) {
      if (!(await this.#fill())) throw malformedNarError('it ends early')
      const piece = this.#piece.subarray(this.#at, this.#at + left)
      this.#at += piece.byteLength
      left -= piece.byteLength
      yield piece
    }
  }

  async number(max = Number.MAX_SAFE_INTEGER): Promise<number> {
    return decodeNarNumber(await this.bytes(8), max)
  }

  /** Reads a length-prefixed byte string and its padding. */
  async string(bytesMax: number): Promise<Buffer> {
    const size = await this.number(bytesMax)
    const bytes = await this.bytes(size)
    checkNarPadding(await this.bytes(paddingOf(size)))
    return bytes
  }
}
