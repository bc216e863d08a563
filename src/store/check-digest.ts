/** Digest and size checks shared by all blob stores. */
import { MeshError } from '../base/errors.ts'
import { BLOB_BYTES_MAX, cidOf, type BlobRef } from '../wire/core/digest.ts'

/** Throws MESH0502 unless `got` matches `expected`. */
export function checkDigest(got: BlobRef, expected: BlobRef | undefined): void {
  if (expected === undefined || (got.digest === expected.digest && got.size === expected.size))
    return
  throw new MeshError(
    'MESH0502',
    `expected ${cidOf(expected.digest)} of ${expected.size} bytes, received ${cidOf(got.digest)} of ${got.size} bytes`,
  )
}

/** Thrown when a verified read hits corruption. Earlier bytes were valid, so the read can resume from another copy. */
export class CorruptPieceError extends MeshError {
  constructor(path: string, offsetBytes: number) {
    super('MESH0502', `${path} is damaged after byte ${offsetBytes}`)
  }
}

/** Counts a stream's bytes and throws MESH0502 as soon as they exceed the allowed size. */
export class SizeGuard {
  readonly #expected: BlobRef | undefined
  #sizeBytes = 0

  constructor(expected: BlobRef | undefined) {
    this.#expected = expected
  }

  get sizeBytes(): number {
    return this.#sizeBytes
  }

  add(byteCount: number): void {
    this.#sizeBytes += byteCount
    const sizeBytesMax = this.#expected?.size ?? BLOB_BYTES_MAX
    if (this.#sizeBytes <= sizeBytesMax) return
    const name = this.#expected === undefined ? 'a blob' : cidOf(this.#expected.digest)
    throw new MeshError('MESH0502', `${name}: received more than ${sizeBytesMax} bytes`)
  }
}

/** Closes a byte stream that will not be read. */
export async function closeUnreadStream(
  source: Uint8Array | AsyncIterable<Uint8Array>,
): Promise<void> {
  if (!(source instanceof Uint8Array)) await source[Symbol.asyncIterator]().return?.()
}
