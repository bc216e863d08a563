/** Blobs of clients of the Remote Execution API in the store of this node. The blob without bytes is in every store. */
import type { BlobStore } from '../../store/blob-store.ts'
import { EMPTY_DIGEST, type BlobRef } from '../../wire/digest.ts'

/** A listing of a directory. */
export const DIRECTORY_BYTES_MAX = 16 * 1024 * 1024

export async function isStored(
  store: Pick<BlobStore, 'sizeOf'>,
  { digest, size }: BlobRef,
): Promise<boolean> {
  return digest === EMPTY_DIGEST || (await store.sizeOf(digest)) === size
}

/** Those that are not here, without duplicates. For the others the question counts as a use, so the collector spares them. */
export async function missingOf(
  store: Pick<BlobStore, 'sizeOf' | 'missing'>,
  refs: readonly BlobRef[],
): Promise<BlobRef[]> {
  const asked = refs.filter(({ digest }) => digest !== EMPTY_DIGEST)
  const missing = new Map((await store.missing(asked)).map((ref) => [ref.digest, ref]))
  // The store goes by the digest alone.
  for (const ref of asked)
    if (!missing.has(ref.digest) && !(await isStored(store, ref))) missing.set(ref.digest, ref)
  return [...missing.values()]
}

/** The bytes of a message; undefined where it is not here. */
export async function readStored(
  store: Pick<BlobStore, 'read'>,
  { digest }: BlobRef,
): Promise<Uint8Array | undefined> {
  return digest === EMPTY_DIGEST ? new Uint8Array() : await store.read(digest, DIRECTORY_BYTES_MAX)
}
