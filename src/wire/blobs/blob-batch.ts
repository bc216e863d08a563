/** Encoding of many small blobs in one body: each is preceded by its digest and 64-bit size. */
import { digestBytes, digestFromBytes, type BlobRef } from '../core/digest.ts'

export const BATCH_HEAD_BYTES = 40

export function encodeBlobHeader({ digest, size }: BlobRef): Buffer {
  const head = Buffer.alloc(BATCH_HEAD_BYTES)
  head.set(digestBytes(digest))
  head.writeBigUInt64BE(BigInt(size), 32)
  return head
}

export const decodeBlobHeader = (head: Buffer): BlobRef => ({
  digest: digestFromBytes(head.subarray(0, 32)),
  size: Number(head.readBigUInt64BE(32)),
})

/** A blob from a batch. Its bytes are unverified. */
export interface BatchBlob {
  readonly ref: BlobRef
  readonly bytes: Uint8Array
}

/** Encodes a batch without copying or delaying its blobs. */
export async function* encodeBatch(blobs: AsyncIterable<BatchBlob>): AsyncGenerator<Uint8Array> {
  for await (const { ref, bytes } of blobs) {
    yield encodeBlobHeader(ref)
    yield bytes
  }
}

/** Encodes a batch in pieces of `pieceBytes`. The last piece, and only that, is shorter; it may be empty. */
export async function* encodeBatchInPieces(
  blobs: AsyncIterable<BatchBlob>,
  pieceBytes: number,
): AsyncGenerator<Uint8Array> {
  let held: Uint8Array[] = []
  let heldBytes = 0
  for await (const { ref, bytes } of blobs) {
    held.push(encodeBlobHeader(ref), bytes)
    heldBytes += BATCH_HEAD_BYTES + bytes.byteLength
    if (heldBytes < pieceBytes) continue
    let rest = Buffer.concat(held)
    for (; rest.byteLength >= pieceBytes; rest = rest.subarray(pieceBytes))
      yield rest.subarray(0, pieceBytes)
    held = [rest]
    heldBytes = rest.byteLength
  }
  yield Buffer.concat(held)
}

/** Incrementally parses a batch from pieces of any length. */
export class BatchParser {
  readonly #onHead: (ref: BlobRef) => void
  /** The blob whose header has arrived but whose bytes are incomplete. */
  #begun: BlobRef | undefined
  /** Buffered pieces of the next blob, joined only once it is complete. */
  #pieces: Buffer[] = []
  /** Total length of the buffered pieces. */
  heldBytes = 0

  /** `onHead` is called for each blob's header, and may reject the blob by throwing. */
  constructor(onHead: (ref: BlobRef) => void = () => undefined) {
    this.#onHead = onHead
  }

  get begun(): BlobRef | undefined {
    return this.#begun
  }

  /** Yields the blobs that this piece completes. Their bytes may alias the piece's buffer. */
  *add({ buffer, byteOffset, byteLength }: Uint8Array): Generator<BatchBlob> {
    this.#pieces.push(Buffer.from(buffer, byteOffset, byteLength))
    this.heldBytes += byteLength
    if (this.heldBytes < BATCH_HEAD_BYTES + (this.#begun?.size ?? 0)) return
    const [first = Buffer.alloc(0), ...others] = this.#pieces
    let rest = others.length === 0 ? first : Buffer.concat(this.#pieces)
    while (rest.byteLength >= BATCH_HEAD_BYTES) {
      if (this.#begun === undefined) {
        this.#begun = decodeBlobHeader(rest)
        this.#onHead(this.#begun)
      }
      const ref = this.#begun
      const endBytes = BATCH_HEAD_BYTES + ref.size
      if (rest.byteLength < endBytes) break
      this.#begun = undefined
      yield { ref, bytes: rest.subarray(BATCH_HEAD_BYTES, endBytes) }
      rest = rest.subarray(endBytes)
    }
    this.#pieces = rest.byteLength === 0 ? [] : [rest]
    this.heldBytes = rest.byteLength
  }
}
