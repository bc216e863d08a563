/** Reads along in the log of a build, and tells of the first line that says that it cannot come to a good end. */
import { open } from 'node:fs/promises'
import { LogDecoder, type LogStream } from '../../wire/logs/log-record.ts'

const READ_BYTES = 256 * 1024
/** So much is kept of a line that is not complete yet. */
const LINE_BYTES_MAX = 4_096
/** So much is told of the line that was found. */
const LINE_CHARS_MAX = 300

export class FatalLines {
  readonly #path: string
  readonly #texts: () => readonly string[]
  readonly #onFound: (line: string) => void
  readonly #decoder = new LogDecoder()
  /** The last line of each stream, as far as it is printed. */
  readonly #begun = new Map<LogStream, string>()
  #position = 0
  #reading: Promise<void> | undefined
  #isGrown = false
  #isFound = false

  /** `texts` is asked at each look; a line is fatal that has one of them. */
  constructor(path: string, texts: () => readonly string[], onFound: (line: string) => void) {
    this.#path = path
    this.#texts = texts
    this.#onFound = onFound
  }

  /** There is more to read. */
  grown(): void {
    this.#isGrown = true
    if (this.#reading !== undefined || this.#isFound || this.#texts().length === 0) return
    this.#reading = this.#read()
      // A log that cannot be read is reported when it is closed.
      .catch(() => undefined)
      .finally(() => {
        this.#reading = undefined
        if (this.#isGrown && !this.#isFound) this.grown()
      })
  }

  /** Resolves when all of the log was looked at: the last words of a build count too. */
  async end(): Promise<void> {
    this.grown()
    while (this.#reading !== undefined) await this.#reading
  }

  async #read(): Promise<void> {
    this.#isGrown = false
    await using file = await open(this.#path, 'r')
    const buffer = Buffer.allocUnsafe(READ_BYTES)
    for (;;) {
      const { bytesRead } = await file.read(buffer, 0, READ_BYTES, this.#position)
      if (bytesRead === 0) return
      this.#position += bytesRead
      for (const { stream, bytes } of this.#decoder.push(
        Buffer.from(buffer.subarray(0, bytesRead)),
      ))
        if (stream !== 'mesh' && this.#look(stream, bytes)) return
    }
  }

  #look(stream: LogStream, bytes: Uint8Array): boolean {
    const text = (this.#begun.get(stream) ?? '') + Buffer.from(bytes).toString('latin1')
    this.#begun.set(stream, text.slice(text.lastIndexOf('\n') + 1).slice(-LINE_BYTES_MAX))
    for (const fatal of this.#texts()) {
      const at = text.indexOf(Buffer.from(fatal).toString('latin1'))
      if (at === -1) continue
      const end = text.indexOf('\n', at)
      const line = text.slice(text.lastIndexOf('\n', at) + 1, end === -1 ? undefined : end)
      this.#isFound = true
      this.#onFound(Buffer.from(line, 'latin1').toString().trim().slice(0, LINE_CHARS_MAX))
      return true
    }
    return false
  }
}
