/** Blobs of clients of the Remote Execution API in the store of this node. The blob without bytes is in every store. */
import { nextTurn } from '../../io/async/map-limited.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { EMPTY_DIGEST, type BlobRef, type Digest } from '../../wire/core/digest.ts'

/** A listing of a directory. */
export const DIRECTORY_BYTES_MAX = 16 * 1024 * 1024
/** So few that the index still has their records in memory when their sizes are compared. */
const ASKED_AT_ONCE = 256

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
  // In the order of the index, whose blocks are then unpacked once each.
  const asked = refs
    .filter(({ digest }) => digest !== EMPTY_DIGEST)
    .toSorted((a, b) => (a.digest < b.digest ? -1 : Number(a.digest > b.digest)))
  const missing = new Map<Digest, BlobRef>()
  for (let from = 0; from < asked.length; from += ASKED_AT_ONCE) {
    if (from > 0) await nextTurn()
    const some = asked.slice(from, from + ASKED_AT_ONCE)
    for (const ref of await store.missing(some)) missing.set(ref.digest, ref)
    // The store goes by the digest alone.
    for (const ref of some)
      if (!missing.has(ref.digest) && !(await isStored(store, ref))) missing.set(ref.digest, ref)
  }
  if (missing.size === 0) return []
  return [...new Set(refs.flatMap(({ digest }) => missing.get(digest) ?? []))]
}

/** The bytes of a message; undefined where it is not here. */
export async function readStored(
  store: Pick<BlobStore, 'read'>,
  { digest }: BlobRef,
): Promise<Uint8Array | undefined> {
  return digest === EMPTY_DIGEST ? new Uint8Array() : await store.read(digest, DIRECTORY_BYTES_MAX)
}
