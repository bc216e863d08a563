/**
 * Records up to which fact the journal is certainly written: one line in a small file beside the database, written
 * after each synced batch and not synced itself. The mark is never ahead of the journal. After the process was killed
 * the mark is exact; after a power failure it may be some seconds behind, and then a loss of later facts is not
 * detected, but no loss is reported wrongly.
 */
import { constants, open, type FileHandle } from 'node:fs/promises'
import { crc32 } from 'node:zlib'

/** All lines have this length, so that each overwrites the previous one completely. */
const LINE_BYTES = 80

export interface Mark {
  readonly generation: number
  /** Number of the last fact. */
  readonly last: number
  /**
   * Count of the facts up to `last`. It is smaller than `last` where an older version skipped the numbers of failed
   * writes.
   */
  readonly count: number
  /** CRC-32 of the values of all these facts, in order. */
  readonly crc: number
}

export class MarkFile implements AsyncDisposable {
  readonly #file: FileHandle
  /** The mark that the file had when it was opened. Undefined for a journal that an older version wrote. */
  readonly found: Mark | undefined

  private constructor(file: FileHandle, found: Mark | undefined) {
    this.#file = file
    this.found = found
  }

  static async open(path: string): Promise<MarkFile> {
    const file = await open(path, constants.O_RDWR | constants.O_CREAT, 0o600)
    const { buffer, bytesRead } = await file.read(Buffer.alloc(LINE_BYTES), 0, LINE_BYTES, 0)
    return new MarkFile(file, parse(buffer.toString('latin1', 0, bytesRead)))
  }

  async write({ generation, last, count, crc }: Mark): Promise<void> {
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

function parse(line: string): Mark | undefined {
  const words = line.trim().split(' ')
  const [generation = 0, last = 0, count = 0, crc = 0, check] = words.map(Number)
  // The line is empty in a new file, and incomplete after a disk failure.
  return check === crc32(words.slice(0, 4).join(' ')) ? { generation, last, count, crc } : undefined
}
