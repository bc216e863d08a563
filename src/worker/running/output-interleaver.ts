/**
 * Puts the lines of stdout and stderr back into the order in which a build wrote them, which two pipes do not keep.
 *
 * The kernel reports each write to a pipe, but not its length, and several writes to the same pipe in a row may come as
 * one. The lines of a stream are therefore spread evenly over its writes. That is exact when each write is one line, or
 * when the writes have the same number of lines. Lines are never cut, unless their end does not come.
 */

/** An unfinished line, such as a prompt or a progress bar, is emitted after this time. */
const UNFINISHED_MS = 200
/** An unfinished line of this length is emitted at once. */
const UNFINISHED_BYTES_MAX = 32 * 1024
/** Maximum number of pending write notifications. Lines of further writes are ordered last. */
const WRITES_MAX = 128 * 1024
const LINE_FEED = 10

const STREAMS = ['stdout', 'stderr'] as const
export type OutputStream = (typeof STREAMS)[number]

export interface OutputPiece {
  readonly stream: OutputStream
  readonly bytes: Buffer
}

export class OutputInterleaver {
  readonly #pending = { stdout: new Pending(), stderr: new Pending() }
  #writes: OutputStream[] = []

  /** Number of buffered bytes. */
  get sizeBytes(): number {
    return this.#pending.stdout.sizeBytes + this.#pending.stderr.sizeBytes
  }

  /** The time at which `take` will emit an unfinished line; undefined if there is none. */
  get nextDeadlineMs(): number | undefined {
    const { stdout, stderr } = this.#pending
    const sinceMs = Math.min(stdout.unfinishedSinceMs, stderr.unfinishedSinceMs)
    return sinceMs === Infinity ? undefined : sinceMs + UNFINISHED_MS
  }

  /** Records a write notification for `stream`. The bytes may be pushed before or after this call. */
  wrote(stream: OutputStream): void {
    if (this.#writes.length < WRITES_MAX) this.#writes.push(stream)
  }

  push(stream: OutputStream, bytes: Buffer): void {
    this.#pending[stream].push(bytes)
  }

  /** Returns the complete lines in order. With `isLast`, also returns unfinished ones. */
  take(nowMs: number, { isLast = false } = {}): OutputPiece[] {
    const writes = this.#writes
    const shares = { stdout: new Shares(), stderr: new Shares() }
    for (const stream of writes) shares[stream].writeCount += 1
    this.#writes = []
    for (const stream of STREAMS) {
      const pending = this.#pending[stream]
      const unfinishedWrites = shares[stream].fill(pending.take(nowMs, isLast), {
        isCut: pending.sizeBytes > 0,
      })
      for (let count = 0; count < unfinishedWrites; count += 1) this.#writes.push(stream)
    }
    return interleave(writes, shares)
  }
}

class Pending {
  #pieces: Buffer[] = []
  sizeBytes = 0
  unfinishedSinceMs = Infinity

  push(bytes: Buffer): void {
    this.#pieces.push(bytes)
    this.sizeBytes += bytes.byteLength
  }

  take(nowMs: number, isLast: boolean): Buffer {
    const [first = Buffer.alloc(0)] = this.#pieces
    const text = this.#pieces.length > 1 ? Buffer.concat(this.#pieces) : first
    const lineEnd = text.lastIndexOf(LINE_FEED) + 1
    if (lineEnd === text.byteLength) this.unfinishedSinceMs = Infinity
    else if (lineEnd > 0 || this.unfinishedSinceMs === Infinity) this.unfinishedSinceMs = nowMs
    const isDue =
      isLast ||
      nowMs - this.unfinishedSinceMs >= UNFINISHED_MS ||
      text.byteLength - lineEnd >= UNFINISHED_BYTES_MAX
    if (isDue) this.unfinishedSinceMs = Infinity
    const end = isDue ? text.byteLength : lineEnd
    const rest = text.subarray(end)
    this.#pieces = rest.byteLength === 0 ? [] : [rest]
    this.sizeBytes = rest.byteLength
    return text.subarray(0, end)
  }
}

function interleave(
  writes: readonly OutputStream[],
  shares: Readonly<Record<OutputStream, Shares>>,
): OutputPiece[] {
  const spans: { readonly stream: OutputStream; readonly start: number; end: number }[] = []
  const add = (stream: OutputStream, start: number, end: number): void => {
    const last = spans.at(-1)
    if (last?.stream === stream) last.end = end
    else if (end > start) spans.push({ stream, start, end })
  }
  for (const stream of writes) {
    const { endBytes: start } = shares[stream]
    add(stream, start, shares[stream].next())
  }
  // Write notifications arrive after the data, so lines that have no notification yet are the newest.
  for (const stream of STREAMS) add(stream, shares[stream].endBytes, shares[stream].text.byteLength)
  return spans.map(({ stream, start, end }) => ({
    stream,
    bytes: shares[stream].text.subarray(start, end),
  }))
}

/** Distributes the lines of a text evenly over the writes that produced it. */
class Shares {
  text: Buffer = Buffer.alloc(0)
  writeCount = 0
  #lineCount = 0
  #linesGiven = 0
  #writesSeen = 0
  /** End offset of the lines assigned to writes so far. */
  endBytes = 0

  /** Sets the complete lines to distribute. If an unfinished line follows (`isCut`), returns the writes attributed to it. */
  fill(text: Buffer, { isCut }: { readonly isCut: boolean }): number {
    this.text = text
    for (let at = 0; at < text.byteLength; at = endOfLine(text, at)) this.#lineCount += 1
    if (!isCut) return 0
    const finishedWrites = Math.ceil((this.writeCount * this.#lineCount) / (this.#lineCount + 1))
    const unfinishedWrites = this.writeCount - finishedWrites
    this.writeCount = finishedWrites
    return unfinishedWrites
  }

  /** Assigns lines to the next write, and returns their end offset. */
  next(): number {
    this.#writesSeen += 1
    const due = Math.floor((this.#writesSeen * this.#lineCount) / Math.max(this.writeCount, 1))
    for (; this.#linesGiven < Math.min(due, this.#lineCount); this.#linesGiven += 1)
      this.endBytes = endOfLine(this.text, this.endBytes)
    return this.endBytes
  }
}

function endOfLine(text: Buffer, at: number): number {
  const lineFeed = text.indexOf(LINE_FEED, at)
  return lineFeed === -1 ? text.byteLength : lineFeed + 1
}
