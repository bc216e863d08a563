/**
 * Answers "where is a verified copy?" for replication, hand-overs and the bucket (docs/blob-path.md). An index only suggests whom to
 * ask. A copy counts when its holder confirms it, so a holder that fails or is not asked has none.
 */
import type { BucketReader } from '../../store/bucket/bucket-reader.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { CopyProof } from '../../wire/blobs/copies.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'

/** A store, a bucket or another node. To ask "without this node", leave it out of the holders. */
export interface CopyHolder<T extends BlobRef = BlobRef> {
  /** Returns the digests that it has a copy of. */
  confirm(items: readonly T[]): Promise<readonly Digest[]>
  /** Tries to give it copies, which count only once it confirms them. */
  receive?(items: readonly T[]): Promise<void>
}

export type BucketCopies = Pick<BucketReader, 'keeps'>

/** Returns the items that no holder confirms. Each holder is asked only for what the earlier ones lack. */
export async function findUnconfirmed<T extends BlobRef>(
  items: readonly T[],
  holders: readonly CopyHolder<NoInfer<T>>[],
): Promise<T[]> {
  let left = [...items]
  for (const holder of holders) {
    if (left.length === 0) break
    const confirmed = new Set(await holder.confirm(left))
    left = left.filter(({ digest }) => !confirmed.has(digest))
  }
  return left
}

/** Copies the items to one holder after another until they are confirmed, and returns those that are not. */
export async function copyUntilConfirmed<T extends BlobRef>(
  items: readonly T[],
  holders: readonly CopyHolder<NoInfer<T>>[],
): Promise<T[]> {
  let left = [...items]
  for (const holder of holders) {
    if (left.length === 0 || holder.receive === undefined) continue
    await holder.receive(left)
    left = await findUnconfirmed(left, [holder])
  }
  return left
}

/** This node's store. Verifying drops a damaged copy, and does not change the order of eviction. */
export const storeHolder = (
  store: Pick<FsBlobStore, 'isListed' | 'verify'>,
  { isIndexOnly = false, hashedWithinMs = Infinity }: CopyProof = {},
): CopyHolder => ({
  confirm: async (refs) =>
    isIndexOnly
      ? refs.flatMap(({ digest }) => (store.isListed(digest) ? digest : []))
      : store.verify(refs, hashedWithinMs),
})

/** The bucket as last listed. Its blobs were hashed as they were written, and are not read again. */
export const bucketHolder = (bucket: BucketCopies | undefined): CopyHolder => ({
  confirm: async (refs) => refs.flatMap((ref) => (bucket?.keeps(ref) === true ? ref.digest : [])),
})
