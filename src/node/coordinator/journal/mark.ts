/**
 * The journal's high-water mark: a one-line file beside the database, written without a sync after each synced batch.
 * It is exact after a process crash. After a power failure it may be seconds behind, so that a loss of later records
 * goes undetected, but it is never ahead and never reports a false loss.
 */
import { constants, open, type FileHandle } from 'node:fs/promises'
import { crc32 } from 'node:zlib'

/** Fixed length of the file's only line, so that each write fully overwrites the previous one. */
const LINE_BYTES = 80

export interface HighWaterMark {
  readonly generation: number
  /** Sequence number of the last record. */
  readonly last: number
  /** Number of records up to `last`; less than `last` if an older version skipped the numbers of failed writes. */
  readonly count: number
  /** CRC-32 of the values of all records up to `last`, in order. */
  readonly crc: number
}

export class HighWaterMarkFile implements AsyncDisposable {
  readonly #file: FileHandle
  /** The high-water mark read when the file was opened; undefined for a journal that an older version wrote. */
  readonly found: HighWaterMark | undefined

  private constructor(file: FileHandle, found: HighWaterMark | undefined) {
    this.#file = file
    this.found = found
  }

  static async open(path: string): Promise<HighWaterMarkFile> {
    const file = await open(path, constants.O_RDWR | constants.O_CREAT, 0o600)
    const { buffer, bytesRead } = await file.read(Buffer.alloc(LINE_BYTES), 0, LINE_BYTES, 0)
    return new HighWaterMarkFile(file, parse(buffer.toString('latin1', 0, bytesRead)))
  }

  async write({ generation, last, count, crc }: HighWaterMark): Promise<void> {
    const text = [generation, last, count, crc].join(' ')
    const line = `${text} ${crc32(text)}`.padEnd(LINE_BYTES - 1) + '\n'
    await this.#file.write(line, 0)
  }

  async sync(): Promise<void> {
    await this.#file.datasync()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#file.close()
  }
}

function parse(line: string): HighWaterMark | undefined {
  const words = line.trim().split(' ')
  const [generation = 0, last = 0, count = 0, crc = 0, check] = words.map(Number)
  // Verify the checksum: the line is empty in a new file, and may be incomplete after a disk failure.
  return check === crc32(words.slice(0, 4).join(' ')) ? { generation, last, count, crc } : undefined
}
