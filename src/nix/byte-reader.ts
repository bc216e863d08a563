/** Reads the primitives of Nix's wire format: 64-bit integers and length-prefixed strings. */
import { MeshError } from '../base/errors.ts'
import { truncateText } from '../base/shortened.ts'
import { SYMLINK_TARGET_BYTES_MAX } from '../wire/core/tree.ts'
import { paddingOf } from './nar.ts'

/** Maximum length of a NAR token, such as a file name or symlink target. */
const WORD_BYTES_MAX = SYMLINK_TARGET_BYTES_MAX + 1
const SHOWN_CHARS_MAX = 400

export const malformedNarError = (why: string): MeshError =>
  new MeshError('MESH0210', `this is no archive of Nix: ${truncateText(why, SHOWN_CHARS_MAX)}`)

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
    const parts: Buffer[] = []
    for await (const part of this.content(count)) parts.push(Buffer.from(part))
    return Buffer.concat(parts)
  }

  /** Streams the next `count` bytes. Each chunk is valid only until the next is read. */
  async *content(count: number): AsyncGenerator<Uint8Array> {
    for (let left = count; left > 0;) {
      if (!(await this.#fill())) throw malformedNarError('it ends early')
      const part = this.#piece.subarray(this.#at, this.#at + left)
      this.#at += part.byteLength
      left -= part.byteLength
      yield part
    }
  }

  async number(max = Number.MAX_SAFE_INTEGER): Promise<number> {
    const value = (await this.bytes(8)).readBigUInt64LE()
    if (value > max) throw malformedNarError(`it has the number ${value}, the most is ${max}`)
    return Number(value)
  }

  async padding(sizeBytes: number): Promise<void> {
    const bytes = await this.bytes(paddingOf(sizeBytes))
    if (bytes.some((byte) => byte !== 0))
      throw malformedNarError('what fills up a word is not zero')
  }

  /** Reads a length-prefixed byte string and its padding. */
  async string(bytesMax: number): Promise<Buffer> {
    const size = await this.number(bytesMax)
    const bytes = await this.bytes(size)
    await this.padding(size)
    return bytes
  }

  async word(): Promise<string> {
    const bytes = await this.string(WORD_BYTES_MAX)
    const text = bytes.toString('utf8')
    if (!Buffer.from(text).equals(bytes))
      throw new MeshError(
        'MESH0207',
        `the name ${JSON.stringify(truncateText(text, SHOWN_CHARS_MAX))} is not UTF-8`,
      )
    return text
  }

  async expect(word: string): Promise<void> {
    const found = await this.word()
    if (found !== word)
      throw malformedNarError(
        `it has ${JSON.stringify(found)} where ${JSON.stringify(word)} belongs`,
      )
  }
}
