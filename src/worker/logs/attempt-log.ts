/**
 * Finalizes a log's spool file after its build has ended: truncates it to whole records if the writer was killed, and
 * appends the line that says why the attempt ended.
 */
import { open, type FileHandle } from 'node:fs/promises'
import { hasCode } from '../../base/errors.ts'
import {
  encodeLogRecord,
  LOG_RECORD_BYTES_MAX,
  LOG_RECORD_HEAD_BYTES,
  LogDecoder,
  logRecordHead,
  wholeRecordBytes,
} from '../../wire/logs/log-record.ts'

const READ_BYTES = 256 * 1024

/**
 * Appends `line` to the log's `mesh` stream, creating the file if needed, and returns the new size. First truncates a
 * torn last record, unless `isWhole` says that there is none.
 */
export async function closeLog(
  path: string,
  line: string,
  { atMs, isWhole }: { readonly atMs: number; readonly isWhole: boolean },
): Promise<number> {
  await using file = await open(path, 'a+', 0o600)
  if (!isWhole) await file.truncate(await wholeBytes(file))
  await file.appendFile(
    encodeLogRecord({
      stream: 'mesh',
      atMs: Math.max(0, Math.round(atMs)),
      bytes: Buffer.from(`${line}\n`).subarray(0, LOG_RECORD_BYTES_MAX),
    }),
  )
  return (await file.stat()).size
}

/** Returns the length of the prefix that consists of complete records. */
async function wholeBytes(file: FileHandle): Promise<number> {
  const buffer = Buffer.allocUnsafe(READ_BYTES)
  for (let whole = 0; ;) {
    const { bytesRead } = await file.read(buffer, 0, READ_BYTES, whole)
    // A full disk may have left garbage in the file.
    const bytes = wholeRecordBytes(buffer.subarray(0, bytesRead)) ?? 0
    if (bytes === 0) return whole
    whole += bytes
  }
}

/** Returns the last `tailBytes` of stdout and stderr for a failure report, without NULs and invalid UTF-8. */
export async function readLogTail(path: string, tailBytes: number): Promise<string> {
  const kept: Uint8Array[] = []
  let file: FileHandle
  try {
    file = await open(path, 'r')
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return ''
    throw error
  }
  await using opened = file
  for await (const { stream, bytes } of lastRecords(opened, tailBytes))
    if (stream !== 'mesh') kept.push(bytes)
  return Buffer.concat(kept)
    .subarray(-tailBytes)
    .toString('utf8')
    .replaceAll('\0', '')
    .replaceAll('\ufffd', '')
}

/**
 * Yields the records that hold the last `tailBytes` of output. Records can only be walked forwards, so the headers of
 * all earlier ones are scanned.
 */
async function* lastRecords(file: FileHandle, tailBytes: number) {
  const buffer = Buffer.allocUnsafe(READ_BYTES)
  let position = await startOfTail(file, tailBytes, buffer)
  const decoder = new LogDecoder()
  for (;;) {
    const { bytesRead } = await file.read(buffer, 0, READ_BYTES, position)
    if (bytesRead === 0) return
    position += bytesRead
    yield* decoder.push(Buffer.from(buffer.subarray(0, bytesRead)))
  }
}

/** Returns the offset of the record in which the last `tailBytes` of output begin, or 0 for a shorter log. */
async function startOfTail(file: FileHandle, tailBytes: number, buffer: Buffer): Promise<number> {
  /** Sliding window of the latest records, each with the number of output bytes before it. */
  const last: { readonly position: number; readonly printedBytes: number }[] = []
  let printedBytes = 0
  for (let position = 0; ;) {
    const { bytesRead } = await file.read(buffer, 0, READ_BYTES, position)
    let at = 0
    while (at + LOG_RECORD_HEAD_BYTES <= bytesRead) {
      const { stream, lengthBytes } = logRecordHead(buffer, at)
      if (stream !== 'mesh') {
        last.push({ position: position + at, printedBytes })
        printedBytes += lengthBytes
      }
      while (last[1] !== undefined && printedBytes - last[1].printedBytes >= tailBytes) last.shift()
      at += LOG_RECORD_HEAD_BYTES + lengthBytes
    }
    if (at === 0) return last[0]?.position ?? 0
    // The next record may start far beyond the end of the buffer.
    position += at
  }
}
