/** Many small blobs in one body, in either direction: before the bytes of each its digest and its size as 64 bits. */
import { digestBytes, digestFromBytes, type BlobRef } from '../core/digest.ts'

/** The digest and the size. */
export const BATCH_HEAD_BYTES = 40

export function batchHead({ digest, size }: BlobRef): Buffer {
  const head = Buffer.alloc(BATCH_HEAD_BYTES)
  head.set(digestBytes(digest))
  head.writeBigUInt64BE(BigInt(size), 32)
  return head
}

/** The bytes may be wrong. */
export interface BatchBlob {
  readonly ref: BlobRef
  readonly bytes: Uint8Array
}

/** Encodes a batch in pieces of `pieceBytes`. The last piece, and only that, is shorter; it may be empty. */
export async function* batchPieces(
  blobs: AsyncIterable<BatchBlob>,
  pieceBytes: number,
): AsyncGenerator<Uint8Array> {
  let held: Uint8Array[] = []
  let heldBytes = 0
  for await (const { ref, bytes } of blobs) {
    held.push(batchHead(ref), bytes)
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

/** Cuts a batch that comes in pieces of any length. */
export class BatchCutter {
  readonly #onHead: (ref: BlobRef) => void
  /** The blob whose head has come, and not all of its bytes. */
  #begun: BlobRef | undefined
  /** The bytes of the next blob that have come, in pieces that are joined once. */
  #pieces: Buffer[] = []
  /** The length of these pieces together. */
  heldBytes = 0

  /** `onHead` hears of each blob before its bytes are waited for, and refuses it by throwing. */
  constructor(onHead: (ref: BlobRef) => void = () => undefined) {
    this.#onHead = onHead
  }

  get begun(): BlobRef | undefined {
    return this.#begun
  }

  /** The blobs that the piece completes. Their bytes are valid as long as those of the piece. */
  *add({ buffer, byteOffset, byteLength }: Uint8Array): Generator<BatchBlob> {
    this.#pieces.push(Buffer.from(buffer, byteOffset, byteLength))
    this.heldBytes += byteLength
    if (this.heldBytes < BATCH_HEAD_BYTES + (this.#begun?.size ?? 0)) return
    const [first = Buffer.alloc(0), ...others] = this.#pieces
    let rest = others.length === 0 ? first : Buffer.concat(this.#pieces)
    while (rest.byteLength >= BATCH_HEAD_BYTES) {
      if (this.#begun === undefined) {
        const digest = digestFromBytes(rest.subarray(0, 32))
        this.#begun = { digest, size: Number(rest.readBigUInt64BE(32)) }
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
