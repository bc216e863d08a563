/**
 * Decompresses zstd. A stream may have many frames: parallel compressors and archives that can be read from the
 * middle write one after the other. The decoder of Node ends with a frame whose last byte is not the last one of its
 * piece, and drops the rest of that piece; here the next frame is read from there.
 */
import { constants, createZstdDecompress, type ZstdDecompress } from 'node:zlib'

export interface UnzstdOptions {
  /** Frames that need more memory are refused; left out: 128 MiB. */
  readonly windowBytesMax?: number
}

/** Throws errors of zlib, with codes that begin with `Z_` or `ZSTD_`. */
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

/** Reads frames up to one that ends within a piece. */
class Decoder {
  readonly #stream: ZstdDecompress
  #error: Error | undefined
  isOver = false
  #wake = (): void => undefined

  constructor({ windowBytesMax }: UnzstdOptions) {
    this.#stream = createZstdDecompress(
      windowBytesMax === undefined
        ? {}
        : { params: { [constants.ZSTD_d_windowLogMax]: Math.floor(Math.log2(windowBytesMax)) } },
    )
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

  /** Gives what the bytes decompress to. A decoder that has not taken all of them is over. */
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
