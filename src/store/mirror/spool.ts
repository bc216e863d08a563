/**
 * An append-only file that any number of readers can stream independently while it is written.
 *
 * The last byte of each read is held back until `accept`, so a read of corrupt data always ends in an error.
 */
import { closeSync, openSync } from 'node:fs'
import { PIECE_BYTES, readAt, writeAllAt } from '../../io/fs/file-io.ts'
import type { BlobReader } from '../blob-store.ts'

/** Maximum number of buffered bytes; beyond it `append` waits. */
const UNWRITTEN_BYTES_MAX = 1024 * 1024

export class Spool {
  readonly path: string
  readonly #file: number
  #sizeBytes = 0
  #unwritten: Uint8Array[] = []
  #unwrittenBytes = 0
  #writing: Promise<void> | undefined
  /** Reference count of the descriptor, starting with the writer. */
  #users = 1
  #state: 'open' | 'accepted' | 'broken' = 'open'
  #error: unknown
  #changed = Promise.withResolvers<void>()

  /** Creates the file, which must not exist. Throws file system errors such as ENOSPC. */
  constructor(path: string) {
    this.path = path
    this.#file = openSync(path, 'wx+', 0o600)
  }

  /** Queues bytes for a batched write. Errors such as ENOSPC may surface in a later call. */
  async append(bytes: Uint8Array): Promise<void> {
    this.#unwritten.push(bytes)
    this.#unwrittenBytes += bytes.byteLength
    if (this.#writing === undefined) {
      this.#writing = this.#write()
      this.#writing.catch(() => undefined) // Avoid an unhandled rejection; a later append or flush throws the error.
    }
    if (this.#unwrittenBytes >= UNWRITTEN_BYTES_MAX) await this.#writing
  }

  async flush(): Promise<void> {
    await this.#writing
  }

  /** Drains the queue. On failure `#writing` keeps the rejected promise, which blocks further writes. */
  async #write(): Promise<void> {
    this.#users++ // keep the descriptor open during the write
    try {
      while (this.#unwritten.length > 0 && this.#state === 'open') {
        const pieces = this.#unwritten
        const byteCount = this.#unwrittenBytes
        this.#unwritten = []
        this.#unwrittenBytes = 0
        await writeAllAt(this.#file, pieces, this.#sizeBytes)
        this.#sizeBytes += byteCount
        this.#notify()
      }
    } finally {
      this.#leave()
    }
    this.#writing = undefined
  }

  /** Ends writing after successful verification, and releases the last bytes to readers. */
  accept(): void {
    this.#state = 'accepted'
    this.#notify()
    this.#leave()
  }

  /** Ends writing and fails all readers with `error`. */
  break(error: unknown): void {
    this.#state = 'broken'
    this.#error = error
    this.#notify()
    this.#leave()
  }

  /** Streams bytes [start, end) as they arrive. The result must be iterated once or disposed. */
  read(start: number, end: number): Omit<BlobReader, 'sizeBytes'> {
    this.#users++
    let isReading = true
    const leave = async (): Promise<void> => {
      if (isReading) this.#leave()
      isReading = false
    }
    const pieces = async function* (spool: Spool, buffer?: Buffer): AsyncGenerator<Uint8Array> {
      try {
        yield* spool.#bytes(start, end, buffer)
      } finally {
        await leave()
      }
    }
    return {
      [Symbol.asyncIterator]: () => pieces(this),
      pour: async (take) => {
        const buffer = Buffer.allocUnsafeSlow(Math.min(PIECE_BYTES, end - start))
        for await (const bytes of pieces(this, buffer)) await take(bytes)
      },
      [Symbol.asyncDispose]: leave,
    }
  }

  async *#bytes(start: number, end: number, reused?: Buffer): AsyncGenerator<Uint8Array> {
    for (let at = start; at < end;) {
      if (this.#state === 'broken') throw this.#error
      const changed = this.#changed.promise
      const limit = this.#state === 'accepted' ? end : Math.min(end - 1, this.#sizeBytes)
      if (at >= limit) {
        await changed
        continue
      }
      const lengthBytes = Math.min(PIECE_BYTES, limit - at)
      const buffer = reused?.subarray(0, lengthBytes) ?? Buffer.allocUnsafe(lengthBytes)
      const count = await readAt(this.#file, buffer, at)
      if (count === 0) throw new Error(`${this.path} ends at ${at}, not at ${end}`)
      at += count
      yield buffer.subarray(0, count)
    }
  }

  #notify(): void {
    this.#changed.resolve()
    this.#changed = Promise.withResolvers()
  }

  #leave(): void {
    if (--this.#users === 0) closeSync(this.#file)
  }
}
