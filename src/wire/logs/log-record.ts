/**
 * The build log format, which preserves the exact bytes and timing of stdout and stderr.
 *
 * A record is: u8 stream (1 stdout, 2 stderr, 3 mesh), u32 milliseconds since the start, u32 length, bytes; big-endian.
 * A reader can resume at any record boundary.
 *
 * Filtered logs (log-view.ts) also contain position records (kind 4), which are never stored: the u64 offset in the
 * full log at which to resume.
 */
import { MeshError } from '../../base/errors.ts'

export type LogStream = 'stdout' | 'stderr' | 'mesh'
export interface LogRecord {
  readonly stream: LogStream
  readonly atMs: number
  readonly bytes: Uint8Array
}

export const LOG_RECORD_HEAD_BYTES = 9
export const LOG_RECORD_BYTES_MAX = 64 * 1024
const STREAMS: readonly LogStream[] = ['stdout', 'stderr', 'mesh']

const POSITION = 4

export function encodeLogPosition(positionBytes: number): Uint8Array<ArrayBuffer> {
  const out = Buffer.alloc(LOG_RECORD_HEAD_BYTES + 8)
  out.writeUInt8(POSITION, 0)
  out.writeUInt32BE(8, 5)
  out.writeBigUInt64BE(BigInt(positionBytes), LOG_RECORD_HEAD_BYTES)
  return out
}

/** Encodes a record of at most LOG_RECORD_BYTES_MAX bytes. */
export function encodeLogRecord(record: LogRecord): Uint8Array<ArrayBuffer> {
  const out = Buffer.alloc(LOG_RECORD_HEAD_BYTES + record.bytes.byteLength)
  out.writeUInt8(STREAMS.indexOf(record.stream) + 1, 0)
  out.writeUInt32BE(Math.min(record.atMs, 0xffffffff), 1)
  out.writeUInt32BE(record.bytes.byteLength, 5)
  out.set(record.bytes, LOG_RECORD_HEAD_BYTES)
  return out
}

/** Parses the record header at `at`. `stream` is undefined for position records and invalid data. */
export function logRecordHead(
  buffer: Buffer,
  at: number,
): { readonly stream: LogStream | undefined; readonly lengthBytes: number } {
  return { stream: STREAMS[buffer.readUInt8(at) - 1], lengthBytes: buffer.readUInt32BE(at + 5) }
}

/** Returns the length of the complete records at the start of `bytes`; undefined if the first header is invalid. */
export function wholeRecordBytes(bytes: Uint8Array): number | undefined {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  let at = 0
  while (at + LOG_RECORD_HEAD_BYTES <= buffer.byteLength) {
    const { stream, lengthBytes } = logRecordHead(buffer, at)
    if (stream === undefined || lengthBytes > LOG_RECORD_BYTES_MAX) return at === 0 ? undefined : at
    const end = at + LOG_RECORD_HEAD_BYTES + lengthBytes
    if (end > buffer.byteLength) break
    at = end
  }
  return at
}

/** Reads records out of pieces of any length. Throws MESH0210 at a malformed head. */
export class LogDecoder {
  #rest: Buffer = Buffer.alloc(0)
  #position: number | undefined
  #since = 0

  /** The last resume offset received in a filtered log; undefined for an unfiltered log. */
  get position(): number | undefined {
    return this.#position
  }
  /** Number of records since the last resume offset. */
  get since(): number {
    return this.#since
  }

  /** Consumes bytes and returns the completed records. */
  push(bytes: Uint8Array): LogRecord[] {
    const records: LogRecord[] = []
    let buffer =
      this.#rest.byteLength === 0 ? Buffer.from(bytes) : Buffer.concat([this.#rest, bytes])
    while (buffer.byteLength >= LOG_RECORD_HEAD_BYTES) {
      const { stream, lengthBytes: length } = logRecordHead(buffer, 0)
      if (buffer.readUInt8(0) === POSITION && length === 8) {
        if (buffer.byteLength < LOG_RECORD_HEAD_BYTES + length) break
        this.#position = Number(buffer.readBigUInt64BE(LOG_RECORD_HEAD_BYTES))
        this.#since = 0
        buffer = buffer.subarray(LOG_RECORD_HEAD_BYTES + length)
        continue
      }
      if (stream === undefined || length > LOG_RECORD_BYTES_MAX)
        throw new MeshError(
          'MESH0210',
          `malformed log record: stream ${buffer.readUInt8(0)}, ${length} bytes`,
        )
      if (buffer.byteLength < LOG_RECORD_HEAD_BYTES + length) break
      const end = LOG_RECORD_HEAD_BYTES + length
      records.push({
        stream,
        atMs: buffer.readUInt32BE(1),
        bytes: buffer.subarray(LOG_RECORD_HEAD_BYTES, end),
      })
      this.#since += 1
      buffer = buffer.subarray(end)
    }
    this.#rest = buffer
    return records
  }

  /** Bytes of an unfinished record: 0 at a clean end. */
  get pendingBytes(): number {
    return this.#rest.byteLength
  }
}

/** Yields the build's stdout and stderr, without mesh's own messages. */
export async function* buildOutputOf(log: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const decoder = new LogDecoder()
  for await (const bytes of log)
    for (const record of decoder.push(bytes)) if (record.stream !== 'mesh') yield record.bytes
}

/** Returns the prefix of the note appended to a log whose remainder is unavailable. */
export const lostLogText = (offsetBytes: number): string =>
  offsetBytes === 0 ? 'the log cannot be read' : `the log breaks off at byte ${offsetBytes}`

export const isLostLogNote = (text: string): boolean =>
  /^the log (cannot be read|breaks off at byte \d+): /.test(text)
