/** Reads one directory of a tree that may be on another node, without fetching its files. */
import { MeshError } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { cidOf, type BlobRef } from '../../wire/core/digest.ts'
import { decodeTree, type Tree } from '../../wire/core/tree.ts'
import type { BlobTransfers } from './blobs.ts'

/** Throws MESH0501. */
export async function readDirectory(
  { blobs, store }: { readonly blobs: BlobTransfers; readonly store: BlobStore },
  { digest, size }: BlobRef,
  { root, signal }: { readonly root: BlobRef; readonly signal: AbortSignal },
): Promise<Tree> {
  if (size <= OBJECT_BYTES_MAX)
    await blobs.obtainBlob(digest, { size, within: root.digest }, signal)
  const bytes = await store.read(digest, OBJECT_BYTES_MAX)
  if (bytes === undefined)
    throw new MeshError('MESH0501', `no node has the directory ${cidOf(digest, 'object')}`)
  return decodeTree(bytes)
}
