/** Store lookups for the Remote Execution API, in which the empty blob always exists. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { BlobStore } from '../../store/blob-store.ts'
import { EMPTY_DIGEST, type BlobRef, type Digest } from '../../wire/core/digest.ts'

export const DIRECTORY_BYTES_MAX = 16 * 1024 * 1024
/** Blobs per lookup: few enough that the store still has their metadata cached when their sizes are checked. */
const ASKED_AT_ONCE = 256

export async function isStored(
  store: Pick<BlobStore, 'sizeOf'>,
  { digest, size }: BlobRef,
): Promise<boolean> {
  return digest === EMPTY_DIGEST || (await store.sizeOf(digest)) === size
}

/** Returns the distinct blobs that the store lacks. Marks the others as used, which delays their eviction. */
export async function findMissingBlobs(
  store: Pick<BlobStore, 'sizeOf' | 'missing'>,
  refs: readonly BlobRef[],
): Promise<BlobRef[]> {
  // Sort in index order, so that each index block is decompressed only once.
  const asked = refs
    .filter(({ digest }) => digest !== EMPTY_DIGEST)
    .toSorted((a, b) => (a.digest < b.digest ? -1 : Number(a.digest > b.digest)))
  const missing = new Map<Digest, BlobRef>()
  for (let from = 0; from < asked.length; from += ASKED_AT_ONCE) {
    if (from > 0) await nextTurn()
    const some = asked.slice(from, from + ASKED_AT_ONCE)
    for (const ref of await store.missing(some)) missing.set(ref.digest, ref)
    // `store.missing` checks only digests, so compare the sizes too.
    for (const ref of some)
      if (!missing.has(ref.digest) && !(await isStored(store, ref))) missing.set(ref.digest, ref)
  }
  if (missing.size === 0) return []
  return [...new Set(refs.flatMap(({ digest }) => missing.get(digest) ?? []))]
}

/** Reads a stored message. Returns undefined if it is not in the store. */
export async function readStoredMessage(
  store: Pick<BlobStore, 'read'>,
  { digest }: BlobRef,
): Promise<Uint8Array | undefined> {
  return digest === EMPTY_DIGEST ? new Uint8Array() : await store.read(digest, DIRECTORY_BYTES_MAX)
}
