/**
 * Finds the offset from which to read the last lines of a long log. Records can only be parsed forwards, so a chunk at
 * the end of the log is searched for an unambiguous record boundary.
 */
import {
  LOG_RECORD_BYTES_MAX,
  LOG_RECORD_HEAD_BYTES,
  LogDecoder,
  logRecordHead,
} from '../../wire/logs/log-record.ts'
import { LogLineSplitter } from './log-lines.ts'
import type { LogView } from '../../wire/logs/log-view.ts'

/** Size of the first chunk searched, and its growth factor. */
const PIECE_BYTES = 1024 * 1024
const GROWTH = 4
/** Maximum chunk size, which bounds memory use. Beyond it the log is streamed from the beginning. */
const PIECE_BYTES_MAX = 64 * 1024 * 1024

/**
 * Returns an offset at or after `offsetBytes` that yields the same last lines. `readAt` may only return a short read at
 * the end of the log.
 */
export async function findTailOffset(
  readAt: (offsetBytes: number, lengthBytes: number) => Promise<Buffer>,
  {
    view,
    offsetBytes,
    sizeBytes,
  }: {
    readonly view: LogView
    readonly offsetBytes: number
    readonly sizeBytes: number
  },
): Promise<number> {
  const { tail, grep } = view
  if (tail === undefined || grep !== undefined) return offsetBytes
  for (let length = PIECE_BYTES; length <= PIECE_BYTES_MAX; length *= GROWTH) {
    const from = sizeBytes - length
    if (from <= offsetBytes) return offsetBytes
    const piece = await readAt(from, length)
    const start = firstRecordBoundary(piece)
    if (start !== undefined && hasLines(piece.subarray(start), view, tail)) return from + start
  }
  return offsetBytes
}

/**
 * Returns the first unambiguous record boundary. Build output may resemble records, so this follows every chain of
 * records that leads exactly to the end. One chain is real, so the point where all converge is a boundary.
 */
export function firstRecordBoundary(piece: Buffer): number | undefined {
  const end = piece.byteLength
  const leadsToEnd = new Uint8Array(end + 1)
  leadsToEnd[end] = 1
  const nextOf = (at: number): number => at + LOG_RECORD_HEAD_BYTES + piece.readUInt32BE(at + 5)
  for (let at = end - LOG_RECORD_HEAD_BYTES; at >= 0; at--) {
    // Most offsets are excluded by their first byte.
    const first = piece[at] ?? 0
    if (first === 0 || first > 3) continue
    const { stream, lengthBytes } = logRecordHead(piece, at)
    if (stream !== undefined && lengthBytes <= LOG_RECORD_BYTES_MAX && leadsToEnd[nextOf(at)] === 1)
      leadsToEnd[at] = 1
  }
  const open = new Set<number>()
  const recordBytesMax = LOG_RECORD_HEAD_BYTES + LOG_RECORD_BYTES_MAX
  for (let at = 0; at < end; at++) {
    if (at < recordBytesMax && leadsToEnd[at] === 1) open.add(at)
    if (!open.has(at)) continue
    if (at >= recordBytesMax && open.size === 1) return at
    open.delete(at)
    open.add(nextOf(at))
  }
  return undefined
}

/** Returns whether the bytes hold `tail` whole lines. Each stream's first line may be cut off, so it does not count. */
function hasLines(bytes: Buffer, { streams, sinceMs = 0 }: LogView, tail: number): boolean {
  const splitter = new LogLineSplitter()
  const seen = new Set<string>()
  let [count, lastFirst] = [0, 0]
  const add = (lines: ReturnType<LogLineSplitter['rest']>): void => {
    for (const { stream } of lines) {
      count += 1
      if (!seen.has(stream)) lastFirst = count
      seen.add(stream)
    }
  }
  for (const record of new LogDecoder().push(bytes))
    if (record.atMs >= sinceMs && (streams === undefined || streams.includes(record.stream)))
      add(splitter.push(record))
  add(splitter.rest())
  return count - tail >= lastFirst
}
