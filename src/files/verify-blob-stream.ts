/** Checks the bytes of a blob against its digest and size while they are read. */
import { MeshError } from '../base/errors.ts'
import { cidOf, Hasher, type BlobRef } from '../wire/core/digest.ts'

/** Passes through at most `ref.size` bytes, then throws MESH0502 if they do not match `ref`. */
export async function* verifyBlobStream(
  source: AsyncIterable<Uint8Array>,
  ref: BlobRef,
): AsyncGenerator<Uint8Array> {
  const hasher = new Hasher()
  let size = 0
  for await (const bytes of source) {
    size += bytes.byteLength
    if (size > ref.size) break
    hasher.update(bytes)
    yield bytes
  }
  if (size !== ref.size || hasher.digest() !== ref.digest)
    throw new MeshError(
      'MESH0502',
      `the bytes received for ${cidOf(ref.digest)} (${ref.size} bytes) do not match it`,
      { where: cidOf(ref.digest) },
    )
}
