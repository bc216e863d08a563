/**
 * Decompresses multi-frame zstd streams, as parallel and seekable compressors write them. Node's decoder stops if a
 * frame ends in the middle of an input buffer, so a new decoder continues from there.
 */
import { constants, createZstdDecompress, type ZstdDecompress } from 'node:zlib'

/** Each piece of output costs a round trip to the thread pool. This is the size of a zstd block; Node's default is 16 KiB. */
const OUTPUT_PIECE_BYTES = 128 * 1024

export interface UnzstdOptions {
  /** Maximum window size; 128 MiB by default. */
  readonly windowBytesMax?: number
}

/** Decompresses a zstd stream. Throws zlib's errors, whose codes begin with `Z_` or `ZSTD_`. */
export async function* unzstd(
  source: AsyncIterable<Uint8Array>,
  options: UnzstdOptions = {},
): AsyncGenerator<Uint8Array> {
  let decoder: Decoder | undefined = new Decoder(options)
  try {
    for await (const piece of source)
      for (let at = 0; at < piece.byteLength;) {
        decoder ??= new Decoder(options)
        const before = decoder.takenBytes
        yield* decoder.add(piece.subarray(at))
        at += decoder.takenBytes - before
        if (!decoder.isOver) continue
        decoder.close()
        decoder = undefined
      }
    if (decoder !== undefined) yield* decoder.finish()
  } finally {
    decoder?.close()
  }
}

/** Wraps Node's decoder, which stops at the first frame that ends in the middle of a buffer. */
class Decoder {
  readonly #stream: ZstdDecompress
  #error: Error | undefined
  isOver = false
  #wake = (): void => undefined

  constructor({ windowBytesMax }: UnzstdOptions) {
    this.#stream = createZstdDecompress({
      chunkSize: OUTPUT_PIECE_BYTES,
      ...(windowBytesMax !== undefined && {
        params: { [constants.ZSTD_d_windowLogMax]: Math.floor(Math.log2(windowBytesMax)) },
      }),
    })
    this.#stream.on('readable', () => this.#wake())
    this.#stream.once('end', () => {
      this.isOver = true
      this.#wake()
    })
    this.#stream.on('error', (error) => {
      this.#error = error
      this.#wake()
    })
  }

  get takenBytes(): number {
    return this.#stream.bytesWritten
  }

  /** Yields the decompressed bytes. If some input is left unconsumed, the decoder has ended. */
  async *add(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
    let isTaken = false
    this.#stream.write(bytes, () => {
      isTaken = true
      this.#wake()
    })
    yield* this.#readUntil(() => isTaken)
  }

  async *finish(): AsyncGenerator<Uint8Array> {
    this.#stream.end()
    yield* this.#readUntil(() => false)
  }

  close(): void {
    this.#stream.destroy()
  }

  async *#readUntil(isDone: () => boolean): AsyncGenerator<Uint8Array> {
    for (;;) {
      const woken = new Promise<void>((resolve) => (this.#wake = resolve))
      const wasDone = isDone()
      for (let piece = this.#read(); piece !== null; piece = this.#read()) yield piece
      if (this.#error !== undefined) throw this.#error
      if (wasDone || this.isOver) return
      await woken
    }
  }

  #read(): Uint8Array | null {
    const piece: unknown = this.#stream.read()
    return piece instanceof Uint8Array ? piece : null
  }
}
