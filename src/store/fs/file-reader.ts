/** A `BlobReader` over an open file, which it closes when iteration ends or on disposal. */
import { close } from 'node:fs'
import { crc32 } from 'node:zlib'
import { sleep, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { PIECE_BYTES, readAt } from '../../io/fs/file-io.ts'
import type { BlobRange, BlobReader } from '../blob-store.ts'
import { CorruptPieceError } from '../check-digest.ts'
import { hashingMsMax } from '../fetch/progress.ts'
import { readFully } from './file-reads.ts'

/** While verification is pending, one byte is emitted at this interval so that the consumer does not time out. */
const SIGN_OF_LIFE_MS = 1_000
/** The reader fails with MESH0505 if verification takes this much longer than hashing can. */
const HELD_MS = 60_000
/** Double buffering: one buffer is filled while the other is being sent. */
const BUFFERS = 2

export interface FileReaderOptions {
  readonly path: string
  /** The size of the whole file. */
  readonly sizeBytes: number
  readonly range: BlobRange
  /** Holds back the last bytes until `proof` confirms that the file is intact; otherwise the reader throws MESH0502. */
  readonly held?: { readonly clock: Clock; readonly proof: Promise<boolean> }
  /** Expected CRC-32 of each piece. On a mismatch the reader awaits `onDamage` and throws `CorruptPieceError`. */
  readonly pieces?: { readonly checksums: Uint32Array; readonly onDamage: () => Promise<void> }
}

export class FileReader implements BlobReader {
  readonly sizeBytes: number
  readonly #path: string
  readonly #startBytes: number
  readonly #endBytes: number
  readonly #held: FileReaderOptions['held']
  readonly #expected: FileReaderOptions['pieces']
  #file: number | undefined

  /** Takes ownership of the file descriptor. */
  constructor(file: number, { path, sizeBytes, range, held, pieces }: FileReaderOptions) {
    this.#file = file
    this.#path = path
    this.sizeBytes = sizeBytes
    this.#startBytes = Math.min(range.offsetBytes ?? 0, sizeBytes)
    this.#endBytes = Math.min(this.#startBytes + (range.lengthBytes ?? Infinity), sizeBytes)
    this.#held = held
    this.#expected = pieces
    // Avoid an unhandled rejection if the consumer does not read to the end.
    held?.proof.catch(() => undefined)
  }

  [Symbol.asyncIterator](): AsyncGenerator<Uint8Array> {
    return this.#pieces((byteCount) => Buffer.allocUnsafe(byteCount))
  }

  async pour(take: (bytes: Uint8Array) => Promise<void>): Promise<void> {
    const buffers: Buffer[] = []
    const taking: Promise<void>[] = []
    let at = 0
    const nextBuffer = async (byteCount: number): Promise<Buffer> => {
      await taking[at]
      // Later reads are never larger, so the first allocation is large enough.
      const buffer = (buffers[at] ??= Buffer.allocUnsafeSlow(byteCount))
      return buffer.subarray(0, byteCount)
    }
    for await (const bytes of this.#pieces(nextBuffer)) {
      const taken = take(bytes)
      taken.catch(() => undefined) // Avoid an unhandled rejection; this is awaited when the buffer is reused, or at the end.
      taking[at] = taken
      at = (at + 1) % BUFFERS
    }
    await Promise.all(taking)
  }

  async *#pieces(
    nextBuffer: (byteCount: number) => Buffer | Promise<Buffer>,
  ): AsyncGenerator<Uint8Array> {
    const file = this.#file
    if (file === undefined) throw new Error('a blob reader is iterated once')
    try {
      if (this.#expected !== undefined)
        return yield* this.#verified(file, this.#expected, nextBuffer)
      for (let at = this.#startBytes; at < this.#endBytes;) {
        const buffer = await nextBuffer(Math.min(PIECE_BYTES, this.#endBytes - at))
        const count = await readAt(file, buffer, at)
        if (count === 0)
          throw new MeshError('MESH0502', `${this.#path} ends at ${at} of ${this.sizeBytes} bytes`)
        at += count
        const bytes = buffer.subarray(0, count)
        if (at === this.#endBytes) yield* this.#hold(bytes)
        else yield bytes
      }
    } finally {
      await this[Symbol.asyncDispose]()
    }
  }

  /** Yields the range after reading and checksumming every fixed-size piece of the file that it overlaps. */
  async *#verified(
    file: number,
    { checksums, onDamage }: NonNullable<FileReaderOptions['pieces']>,
    nextBuffer: (byteCount: number) => Buffer | Promise<Buffer>,
  ): AsyncGenerator<Uint8Array> {
    for (let at = this.#startBytes; at < this.#endBytes;) {
      const from = at - (at % PIECE_BYTES)
      const piece = await nextBuffer(Math.min(PIECE_BYTES, this.sizeBytes - from))
      if (!(await readFully(file, piece, from)) || crc32(piece) !== checksums[from / PIECE_BYTES]) {
        await onDamage()
        throw new CorruptPieceError(this.#path, from)
      }
      yield piece.subarray(at - from, this.#endBytes - from)
      at = from + piece.byteLength
    }
  }

  async *#hold(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
    let rest = bytes
    if (this.#held !== undefined) {
      const { clock, proof } = this.#held
      const limitMs = HELD_MS + hashingMsMax(this.sizeBytes)
      for (const startMs = clock.nowMs(); ;) {
        const ending = new AbortController()
        const silence = sleep(clock, SIGN_OF_LIFE_MS, ending.signal).then(
          () => 'unknown' as const,
          () => 'unknown' as const,
        )
        const isWhole = await Promise.race([proof, silence]).finally(() => ending.abort())
        if (isWhole === true) break
        if (isWhole === false)
          throw new MeshError('MESH0502', `${this.#path} is damaged, and was dropped`)
        if (clock.nowMs() - startMs >= limitMs)
          throw new MeshError(
            'MESH0505',
            `${this.#path} was not hashed within ${Math.floor(limitMs / 1000)} s; check the disk`,
          )
        if (rest.byteLength < 2) continue
        yield rest.subarray(0, 1)
        rest = rest.subarray(1)
      }
    }
    yield rest
  }

  [Symbol.asyncDispose](): Promise<void> {
    const file = this.#file
    this.#file = undefined
    return new Promise((resolve, reject) => {
      if (file === undefined) resolve()
      else close(file, (error) => (error ? reject(error) : resolve()))
    })
  }
}
