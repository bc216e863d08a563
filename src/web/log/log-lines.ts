/** Stores a large log as raw bytes with an index of line offsets. Lines are decoded on demand. */
import { withoutEscapes } from './ansi.ts'

/** Size of a log record's header: u8 stream, u32 milliseconds, u32 length (see wire/logs/log-record.ts). */
const HEAD_BYTES = 9
const STREAMS = ['', 'stdout', 'stderr', 'mesh'] as const
const BLOCK_BYTES = 1024 * 1024
/** Longer lines are truncated for display. */
const LINE_BYTES_MAX = 8 * 1024
const NEWLINE = 10
/** Number of lines searched before yielding to the event loop. */
const SEARCHED_AT_ONCE = 20_000

export interface LogLine {
  readonly stream: string
  /** Time since the start of the build. */
  readonly atMs: number
  readonly text: string
}

/** A growable typed array. */
class Numbers<A extends Float64Array | Uint32Array | Uint8Array> {
  #all: A
  length = 0
  readonly #make: (length: number) => A
  constructor(make: (length: number) => A) {
    this.#make = make
    this.#all = make(1024)
  }
  push(value: number): void {
    if (this.length === this.#all.length) {
      const more = this.#make(this.length * 2)
      more.set(this.#all)
      this.#all = more
    }
    this.#all[this.length++] = value
  }
  at(index: number): number {
    return this.#all[index] ?? 0
  }
}

export class LogLines {
  sizeBytes = 0
  /** Offset in the stored log at which to resume after a lost connection. */
  position = 0
  readonly #blocks: Uint8Array[] = []
  readonly #starts = new Numbers((length) => new Float64Array(length))
  readonly #times = new Numbers((length) => new Uint32Array(length))
  readonly #streams = new Numbers((length) => new Uint8Array(length))
  readonly #text = new TextDecoder()
  /** Buffered bytes of an incomplete record. */
  #rest = new Uint8Array(0)
  /** Id of the output stream (such as stdout) whose last line is unterminated, or 0. */
  #open = 0

  get count(): number {
    return this.#starts.length
  }

  /** Discards any incomplete record before reading resumes at `position`. */
  reopen(): void {
    this.#rest = new Uint8Array(0)
  }

  /** Appends log bytes. Throws if they are malformed. */
  push(bytes: Uint8Array): void {
    let all = bytes
    if (this.#rest.length > 0) {
      all = new Uint8Array(this.#rest.length + bytes.length)
      all.set(this.#rest)
      all.set(bytes, this.#rest.length)
    }
    const view = new DataView(all.buffer, all.byteOffset, all.byteLength)
    let at = 0
    while (at + HEAD_BYTES <= all.length) {
      const stream = view.getUint8(at)
      const length = view.getUint32(at + 5)
      if (STREAMS[stream] === undefined || stream === 0) throw new Error('this is no log')
      const end = at + HEAD_BYTES + length
      if (end > all.length) break
      this.#take(stream, view.getUint32(at + 1), all.subarray(at + HEAD_BYTES, end))
      this.position += end - at
      at = end
    }
    this.#rest = all.slice(at)
  }

  line(index: number): LogLine {
    const from = this.#starts.at(index)
    const to = index + 1 < this.count ? this.#starts.at(index + 1) : this.sizeBytes
    const isCut = to - from > LINE_BYTES_MAX
    const text = this.#text.decode(this.#bytes(from, isCut ? from + LINE_BYTES_MAX : to))
    return {
      stream: STREAMS[this.#streams.at(index)] ?? '',
      atMs: this.#times.at(index),
      text: isCut ? `${text} … ${to - from - LINE_BYTES_MAX} bytes more` : lastWritten(text),
    }
  }

  /** Yields batches of the numbers of the lines that `find` matches. */
  *search(find: (text: string) => Iterable<number>, fromLine = 0): Generator<readonly number[]> {
    for (let first = fromLine; first < this.count; first += SEARCHED_AT_ONCE) {
      const last = Math.min(this.count, first + SEARCHED_AT_ONCE)
      const end = last < this.count ? this.#starts.at(last) : this.sizeBytes
      const text = withoutEscapes(this.#text.decode(this.#bytes(this.#starts.at(first), end)))
      const found: number[] = []
      let line = first
      let at = 0
      for (const hit of find(text)) {
        for (let next = text.indexOf('\n', at); next !== -1 && next < hit;) {
          line += 1
          at = next + 1
          next = text.indexOf('\n', at)
        }
        if (found.at(-1) !== line) found.push(line)
      }
      yield found
    }
  }

  #take(stream: number, atMs: number, bytes: Uint8Array): void {
    let from = 0
    while (from < bytes.length) {
      if (this.#open !== stream) {
        // If another stream (stdout or stderr) left a line unterminated, end that line first.
        if (this.#open !== 0) this.#append(Uint8Array.of(NEWLINE))
        this.#starts.push(this.sizeBytes)
        this.#times.push(atMs)
        this.#streams.push(stream)
        this.#open = stream
      }
      const newline = bytes.indexOf(NEWLINE, from)
      const end = newline === -1 ? bytes.length : newline + 1
      this.#append(bytes.subarray(from, end))
      if (newline !== -1) this.#open = 0
      from = end
    }
  }

  #append(bytes: Uint8Array): void {
    let from = 0
    while (from < bytes.length) {
      const used = this.sizeBytes % BLOCK_BYTES
      if (used === 0) this.#blocks.push(new Uint8Array(BLOCK_BYTES))
      const slice = bytes.subarray(from, from + BLOCK_BYTES - used)
      this.#blocks.at(-1)?.set(slice, used)
      this.sizeBytes += slice.length
      from += slice.length
    }
  }

  #bytes(from: number, to: number): Uint8Array {
    const first = Math.floor(from / BLOCK_BYTES)
    const within = from % BLOCK_BYTES
    if (to <= (first + 1) * BLOCK_BYTES)
      return this.#blocks[first]?.subarray(within, within + to - from) ?? new Uint8Array(0)
    const joined = new Uint8Array(to - from)
    for (let at = from; at < to;) {
      const block = this.#blocks[Math.floor(at / BLOCK_BYTES)]
      const slice = block?.subarray(
        at % BLOCK_BYTES,
        Math.min(BLOCK_BYTES, (at % BLOCK_BYTES) + to - at),
      )
      if (slice === undefined || slice.length === 0) break
      joined.set(slice, at - from)
      at += slice.length
    }
    return joined
  }
}

/** Returns the text after the last carriage return, such as the final state of a progress bar. */
function lastWritten(text: string): string {
  const line = text.replace(/\r?\n$/, '')
  return line.slice(line.lastIndexOf('\r') + 1)
}
