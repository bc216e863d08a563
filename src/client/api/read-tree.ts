/** Reads a directory listing from the daemon and verifies its digest. */
import { MeshError } from '../../base/errors.ts'
import type { ReadBlob } from '../../files/materialize.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { cidOf, Hasher } from '../../wire/core/digest.ts'
import { decodeTree, type Tree } from '../../wire/core/tree.ts'
import { digestMismatchError } from './digest-mismatch.ts'

/** Reads a tree. If `isTree` is set, the daemon also prefetches its contents. Throws MESH0210 or MESH0502. */
export async function readTree(read: ReadBlob, ref: Parameters<ReadBlob>[0]): Promise<Tree> {
  const pieces: Uint8Array[] = []
  const hasher = new Hasher()
  let length = 0
  for await (const piece of read(ref)) {
    length += piece.byteLength
    if (length > OBJECT_BYTES_MAX)
      throw new MeshError(
        'MESH0210',
        `${cidOf(ref.digest, 'object')} is over ${OBJECT_BYTES_MAX} bytes: not a directory`,
      )
    hasher.update(piece)
    pieces.push(piece)
  }
  if (hasher.digest() !== ref.digest) throw digestMismatchError(ref.digest, 'object')
  return decodeTree(Buffer.concat(pieces))
}
