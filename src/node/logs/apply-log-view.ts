/**
 * Filters a log by stream, time, regular expression and tail, in one pass that buffers only a batch of lines and the
 * tail.
 *
 * The output is records interleaved with positions in the full log. A client that reconnects resumes at the last
 * position, and skips the records that it had already received after it.
 */
import { plural } from '../../base/units.ts'
import {
  encodeLogPosition,
  encodeLogRecord,
  LOG_RECORD_HEAD_BYTES,
  LogDecoder,
  type LogRecord,
} from '../../wire/logs/log-record.ts'
import type { LogView } from '../../wire/logs/log-view.ts'
import { LogLineSplitter, type LogLine } from './log-lines.ts'
import type { LineSearch, LineSearchPool } from './line-search.ts'

/** Maximum lines and bytes returned by one search, which then reports the offset at which to continue. */
const FOUND_LINES_MAX = 100_000
const FOUND_BYTES_MAX = 16 * 1024 * 1024
const TAIL_BYTES_MAX = 16 * 1024 * 1024
/** Time limit of a whole search. */
const SEARCH_MS_MAX = 20_000
const PIECE_BYTES_MAX = 128 * 1024

export interface LogFilterDeps {
  readonly searches: Pick<LineSearchPool, 'open'>
  readonly nowMs: () => number
}

export interface LogFilterOptions {
  readonly view: LogView
  readonly offsetBytes: number
  readonly sizeBytes: number
  /** Name of the member reading the log, for fair queuing of searches. */
  readonly reader: string
}

/** Yields the filtered log in chunks of up to 128 KiB. `source` starts at `offsetBytes`; the tail ends at `sizeBytes`. */
export async function* applyLogView(
  { searches, nowMs }: LogFilterDeps,
  source: AsyncIterable<Uint8Array>,
  { view, offsetBytes, sizeBytes, reader }: LogFilterOptions,
): AsyncIterable<Uint8Array> {
  const { grep, ignoreCase, tail } = view
  await using search =
    grep === undefined
      ? undefined
      : await searches.open({ source: grep, flags: ignoreCase === true ? 'i' : '' }, reader)
  const found = search === undefined ? undefined : new Found(search, nowMs)
  const decoder = new LogDecoder()
  const splitter = new LogLineSplitter()
  // Tail and grep work on whole lines; otherwise records pass through unchanged.
  let last = tail === undefined || offsetBytes >= sizeBytes ? undefined : new LastLines(tail)
  let isCut = false
  let position = offsetBytes
  const flush = (lines: readonly LogLine[]): Uint8Array[] => {
    const shown = last === undefined ? lines : last.end(lines)
    last = undefined
    const records = shown.map(encodeLogRecord)
    return splitter.isClean ? [...records, encodeLogPosition(position)] : records
  }
  for await (const bytes of source) {
    const lines: LogLine[] = []
    const before = position
    for (const record of decoder.push(bytes)) {
      position += LOG_RECORD_HEAD_BYTES + record.bytes.byteLength
      if (isShown(record, view)) {
        if (found === undefined && last === undefined) lines.push(record)
        else lines.push(...splitter.push(record))
      }
      // The tail ends here. Flush it, including incomplete lines, and pass later records through.
      if (last !== undefined && !isCut && position >= sizeBytes) {
        isCut = true
        lines.push(...splitter.rest())
        if (found !== undefined) continue
        yield* inPieces(flush(lines))
        lines.length = 0
      }
    }
    const matching =
      found === undefined ? lines : await found.of(lines, { isHeld: last !== undefined })
    if (matching === undefined) {
      const goOnBytes = found?.isStuck === true ? position : before
      const note = `the search stopped, ${found?.whyStopped}: go on with --offset ${goOnBytes}`
      yield* inPieces(flush([noteLine(note)]))
      return
    }
    if (last === undefined || position >= sizeBytes) yield* inPieces(flush(matching))
    else last.add(matching)
  }
  const rest = splitter.rest()
  const matching = found === undefined ? rest : ((await found.of(rest, { isHeld: true })) ?? [])
  yield* inPieces(flush(matching))
}

function isShown({ stream, atMs }: LogRecord, { streams, sinceMs = 0 }: LogView): boolean {
  return atMs >= sinceMs && (streams === undefined || streams.includes(stream))
}

const noteLine = (text: string): LogLine => ({
  stream: 'mesh',
  atMs: 0,
  bytes: Buffer.from(`${text}\n`),
})

/** Runs a search within the limits on results and time. */
class Found {
  readonly #search: LineSearch
  readonly #nowMs: () => number
  #lines = 0
  #bytes = 0
  #searchedMs = 0
  whyStopped = ''
  /** Whether the search timed out on the last batch, which a continued search must skip. */
  isStuck = false

  constructor(search: LineSearch, nowMs: () => number) {
    this.#search = search
    this.#nowMs = nowMs
  }

  /** Returns the matching lines, or undefined after the search hit a limit. Lines buffered for `tail` do not count. */
  async of(
    lines: readonly LogLine[],
    { isHeld }: { readonly isHeld: boolean },
  ): Promise<readonly LogLine[] | undefined> {
    if (this.whyStopped !== '') return undefined
    if (lines.length === 0) return []
    const startedMs = this.#nowMs()
    const hits = await this.#search.match(lines.map(({ bytes }) => bytes))
    this.#searchedMs += this.#nowMs() - startedMs
    if (hits === undefined) {
      this.isStuck = true
      this.whyStopped = 'for the expression takes too long on some line'
      return undefined
    }
    const matching = lines.filter((_, at) => hits[at] === true)
    for (const { bytes } of isHeld ? [] : matching) {
      this.#lines += 1
      this.#bytes += bytes.byteLength
    }
    if (this.#lines > FOUND_LINES_MAX || this.#bytes > FOUND_BYTES_MAX)
      this.whyStopped = `after ${plural(this.#lines, 'line')} with ${this.#bytes} bytes`
    else if (this.#searchedMs > SEARCH_MS_MAX) this.whyStopped = `after ${SEARCH_MS_MAX / 1000} s`
    return matching
  }
}

/** A buffer of the most recent lines, bounded in count and bytes. */
class LastLines {
  readonly #countMax: number
  #lines: LogLine[] = []
  #first = 0
  #bytes = 0

  constructor(countMax: number) {
    this.#countMax = countMax
  }

  add(lines: readonly LogLine[]): void {
    for (const line of lines) {
      // Copy the line, so that it does not retain the whole chunk that it was sliced from.
      this.#lines.push({ ...line, bytes: Buffer.from(line.bytes) })
      this.#bytes += line.bytes.byteLength
      while (
        this.#lines.length - this.#first > this.#countMax ||
        (this.#bytes > TAIL_BYTES_MAX && this.#lines.length - this.#first > 1)
      ) {
        this.#bytes -= this.#lines[this.#first]?.bytes.byteLength ?? 0
        this.#first += 1
      }
      if (this.#first > this.#countMax) {
        this.#lines = this.#lines.slice(this.#first)
        this.#first = 0
      }
    }
  }

  end(lines: readonly LogLine[]): readonly LogLine[] {
    this.add(lines)
    return this.#lines.slice(this.#first)
  }
}

function* inPieces(records: readonly Uint8Array[]): Generator<Uint8Array> {
  let piece: Uint8Array[] = []
  let sizeBytes = 0
  for (const record of records) {
    if (sizeBytes + record.byteLength > PIECE_BYTES_MAX && sizeBytes > 0) {
      yield Buffer.concat(piece)
      piece = []
      sizeBytes = 0
    }
    piece.push(record)
    sizeBytes += record.byteLength
  }
  if (sizeBytes > 0) yield Buffer.concat(piece)
}
