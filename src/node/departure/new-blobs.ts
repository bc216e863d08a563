/** Remembers the blobs that a store has gained lately, since their copies may still be pending. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'

/** Beyond this number, the oldest blobs are forgotten. */
const NEW_BLOBS_MAX = 16_384
const NEW_MS = 3600_000

/** Follows the store for as long as that is open. The returned function lists the blobs, newest first. */
export function followNewBlobs(
  clock: Clock,
  store: Pick<FsBlobStore, 'onStored'>,
): () => BlobRef[] {
  const blobs = new BoundedMap<Digest, BlobRef & { readonly atMs: number }>(NEW_BLOBS_MAX)
  store.onStored((refs) => {
    const atMs = clock.nowMs()
    for (const { digest, size } of refs) blobs.setNewest(digest, { digest, size, atMs })
  })
  return () => [...blobs.values()].filter(({ atMs }) => clock.nowMs() - atMs < NEW_MS).toReversed()
}
