/** Splits a source's byte stream into a blob's chunks, using pooled buffers. */
import type { Clock } from '../../base/clock.ts'
import { CHUNK_BYTES_MAX, type Chunk } from '../../wire/blobs/chunk-list.ts'
import { SourceError } from '../blob-source.ts'

export class ChunkStreamSplitter {
  readonly #clock: Clock
  readonly #chunks: readonly Chunk[]
  /** Buffer pool. Allocating a buffer per chunk would cost more than hashing it. */
  readonly #buffers: Buffer[] = []

  constructor(deps: { readonly clock: Clock }, chunks: readonly Chunk[]) {
    this.#clock = deps.clock
    this.#chunks = chunks
  }

  /**
   * Yields chunks from index `first` on. The caller returns each buffer with `giveBack`. `onPiece` gets the size and
   * wait time of each piece received.
   */
  async *cut(
    bytes: AsyncIterable<Uint8Array>,
    first: number,
    onPiece: (byteCount: number, waitedMs: number) => void,
  ): AsyncGenerator<[number, Buffer]> {
    let chunk = first
    let buffer = this.#newBuffer()
    let filledBytes = 0
    let sinceMs = this.#clock.nowMs()
    try {
      for await (const piece of bytes) {
        onPiece(piece.byteLength, this.#clock.nowMs() - sinceMs)
        for (let at = 0; at < piece.byteLength;) {
          const chunkBytes = this.#chunks[chunk]?.length
          if (chunkBytes === undefined) throw new SourceError('wrong', 'sent more than asked for')
          const slice = piece.subarray(at, at + chunkBytes - filledBytes)
          buffer.set(slice, filledBytes)
          filledBytes += slice.byteLength
          at += slice.byteLength
          if (filledBytes < chunkBytes) continue
          const full = buffer.subarray(0, chunkBytes)
          buffer = this.#newBuffer()
          filledBytes = 0
          yield [chunk, full]
          chunk++
        }
        sinceMs = this.#clock.nowMs()
      }
    } finally {
      this.giveBack(buffer)
    }
  }

  giveBack(bytes: Buffer): void {
    this.#buffers.push(Buffer.from(bytes.buffer))
  }

  #newBuffer(): Buffer {
    return this.#buffers.pop() ?? Buffer.allocUnsafeSlow(CHUNK_BYTES_MAX)
  }
}
