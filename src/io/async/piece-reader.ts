/** Copies a byte stream into buffers of one size that can be transferred to a thread, and reads one buffer ahead. */
import { freeBuffer } from '../../base/scratch-buffer.ts'

/** The first `length` bytes of `buffer`. */
export interface Piece {
  readonly buffer: ArrayBuffer
  readonly length: number
}

export class PieceReader implements AsyncDisposable {
  /** The error that ended the stream. The bytes before it are still delivered. */
  failure: { readonly error: unknown } | undefined
  readonly #source: AsyncIterator<Uint8Array> | Iterator<Uint8Array>
  readonly #pieceBytes: number
  #rest: Uint8Array = new Uint8Array()
  #ahead: Promise<Piece | undefined> | undefined
  #isEnded = false

  constructor(source: AsyncIterable<Uint8Array> | Iterable<Uint8Array>, pieceBytes: number) {
    this.#source =
      Symbol.asyncIterator in source ? source[Symbol.asyncIterator]() : source[Symbol.iterator]()
    this.#pieceBytes = pieceBytes
  }

  /** Returns the next piece, or undefined at the end. `spare` is the buffer of an earlier piece. Never rejects. */
  async next(spare?: ArrayBuffer): Promise<Piece | undefined> {
    const piece = await (this.#ahead ?? this.#fill(undefined))
    this.#ahead = this.#fill(spare)
    return piece
  }

  async #fill(spare: ArrayBuffer | undefined): Promise<Piece | undefined> {
    let target = spare && new Uint8Array(spare)
    let length = 0
    while (length < this.#pieceBytes && (this.#rest.byteLength > 0 || (await this.#read()))) {
      target ??= new Uint8Array(Buffer.allocUnsafeSlow(this.#pieceBytes).buffer)
      const slice = this.#rest.subarray(0, this.#pieceBytes - length)
      target.set(slice, length)
      length += slice.byteLength
      this.#rest = this.#rest.subarray(slice.byteLength)
    }
    if (length === 0) freeBuffer(target?.buffer)
    return target === undefined || length === 0 ? undefined : { buffer: target.buffer, length }
  }

  async #read(): Promise<boolean> {
    if (this.#isEnded) return false
    try {
      const next = await this.#source.next()
      if (next.done === true) this.#isEnded = true
      else this.#rest = next.value
    } catch (error) {
      this.failure = { error }
      this.#isEnded = true
    }
    return !this.#isEnded
  }

  /** Waits for a read that has begun, and closes the stream. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#isEnded = true
    await this.#ahead
    await this.#source.return?.()
  }
}
