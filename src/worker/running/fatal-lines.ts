/** Follows a build's log, and reports the first line that contains one of the `run.fatal` strings. */
import { open } from 'node:fs/promises'
import { LogDecoder, type LogStream } from '../../wire/logs/log-record.ts'

const READ_BYTES = 256 * 1024
/** Maximum buffered length of an incomplete line. */
const LINE_BYTES_MAX = 4_096
const LINE_CHARS_MAX = 300

export class FatalLineScanner {
  readonly #path: string
  readonly #texts: () => readonly string[]
  readonly #onFound: (line: string) => void
  readonly #decoder = new LogDecoder()
  /** The incomplete last line of each stream. */
  readonly #begun = new Map<LogStream, string>()
  #position = 0
  #reading: Promise<void> | undefined
  #isGrown = false
  #isFound = false

  constructor(path: string, texts: () => readonly string[], onFound: (line: string) => void) {
    this.#path = path
    this.#texts = texts
    this.#onFound = onFound
  }

  /** Starts scanning the newly appended part of the log. */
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

  /** Waits until the whole log has been scanned, including the build's last output. */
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
