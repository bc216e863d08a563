/**
 * A build's token FIFO, one byte per token (https://www.gnu.org/software/make/manual/html_node/POSIX-Jobserver.html).
 *
 * It is kept open for reading and writing, since clients would see EOF without a writer.
 */
import { closeSync, constants, openSync, readSync, writeSync } from 'node:fs'
import { hasCode } from '../base/errors.ts'

/** Maximum number of tokens per build: the capacity of a Linux pipe. */
export const TOKENS_MAX = 65_536
/** The byte written for a new token. Any value works, since make and ninja write back what they read. */
const TOKEN = '+'.charCodeAt(0)
/** Buffer shared by all FIFOs, which is safe because the I/O is synchronous. */
const bytes = Buffer.alloc(TOKENS_MAX)

export class TokenFifo {
  /** A blocking descriptor, only for the thread that reclaims tokens. */
  readonly waitingFd: number
  readonly #fd: number

  constructor(path: string) {
    this.#fd = openSync(path, constants.O_RDWR | constants.O_NONBLOCK)
    this.waitingFd = openSync(path, constants.O_RDWR)
  }

  put(count: number): void {
    if (count > 0) writeSync(this.#fd, bytes.fill(TOKEN, 0, count), 0, count)
  }

  /** Takes up to `count` free tokens without blocking, and returns how many. */
  take(count: number): number {
    if (count <= 0) return 0
    try {
      return readSync(this.#fd, bytes, 0, Math.min(count, TOKENS_MAX), null)
    } catch (error) {
      if (hasCode(error, 'EAGAIN')) return 0
      throw error
    }
  }

  /** Counts the free tokens, discarding any over `limit`, which clients must have made up. */
  count(limit: number): number {
    const free = Math.min(this.take(TOKENS_MAX), limit)
    this.put(free)
    return free
  }

  /** Closes the FIFO. No thread may still be blocked on `waitingFd`. */
  close(): void {
    closeSync(this.#fd)
    closeSync(this.waitingFd)
  }
}
