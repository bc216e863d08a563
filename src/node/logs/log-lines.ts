/** Splits log records into lines, separately for each stream and regardless of record boundaries. */
import type { LogRecord, LogStream } from '../../wire/logs/log-record.ts'

/** Maximum line length; longer lines are split. */
const LINE_BYTES_MAX = 32 * 1024

export interface LogLine {
  readonly stream: LogStream
  /** Time of the line's first byte. */
  readonly atMs: number
  /** The line's content, including any trailing newline. */
  readonly bytes: Uint8Array
}

interface Open {
  atMs: number
  pieces: Uint8Array[]
  sizeBytes: number
}

export class LogLineSplitter {
  readonly #open = new Map<LogStream, Open>()

  push({ stream, atMs, bytes }: LogRecord): LogLine[] {
    // Flush incomplete lines first, so that mesh's own messages follow all earlier output.
    const lines: LogLine[] = stream === 'mesh' ? this.rest() : []
    for (let at = 0; at < bytes.byteLength;) {
      const open = this.#open.get(stream) ?? { atMs, pieces: [], sizeBytes: 0 }
      const roomEnd = Math.min(bytes.byteLength, at + LINE_BYTES_MAX - open.sizeBytes)
      const newline = bytes.indexOf(10, at)
      const end = newline !== -1 && newline < roomEnd ? newline + 1 : roomEnd
      open.pieces.push(bytes.subarray(at, end))
      open.sizeBytes += end - at
      if (bytes[end - 1] === 10 || open.sizeBytes >= LINE_BYTES_MAX) {
        lines.push({ stream, atMs: open.atMs, bytes: joined(open.pieces) })
        this.#open.delete(stream)
      } else this.#open.set(stream, open)
      at = end
    }
    return lines
  }

  /** Removes and returns the incomplete lines, oldest first. */
  rest(): LogLine[] {
    const open = [...this.#open].toSorted(([, a], [, b]) => a.atMs - b.atMs)
    this.#open.clear()
    return open.map(([stream, { atMs, pieces }]) => ({ stream, atMs, bytes: joined(pieces) }))
  }

  /** Whether no line is incomplete, so that a reader can resume here without loss. */
  get isClean(): boolean {
    return this.#open.size === 0
  }
}

function joined(pieces: readonly Uint8Array[]): Uint8Array {
  const [first] = pieces
  return pieces.length === 1 && first !== undefined ? first : Buffer.concat(pieces)
}
