/** Has a store node pull files and trees from this node, over a link that either of them has dialled. */
import type { BlobStore } from '../../store/blob-store.ts'
import type { CasLink } from '../../store/cas-link.ts'
import { listReachableBlobs } from '../../store/reachable-blobs.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'

/** The receiver walks a tree itself, so that it can skip what it has. */
export async function offerEntries(
  store: Pick<BlobStore, 'sizeOf' | 'read'>,
  link: Pick<CasLink, 'offer'>,
  entries: readonly Entry[],
  signal: AbortSignal,
): Promise<void> {
  const isTree = ({ kind }: Entry): boolean => kind === 'dir'
  const others = entries.filter((entry) => !isTree(entry))
  await link.offer(await listReachableBlobs(store, others), { signal })
  const roots = entries.filter(isTree).flatMap((entry) => blobOf(entry) ?? [])
  // The caller may know only the digest of a pin.
  const sized = roots.map(async ({ digest, size }) => ({
    digest,
    size: (await store.sizeOf(digest)) ?? size,
  }))
  await link.offer(await Promise.all(sized), { areTrees: true, signal })
}
