/** Has a store node pull files and trees from this node, over a link that either of them has dialled. */
import type { BlobStore } from '../../store/blob-store.ts'
import type { CasLink } from '../../store/cas-link.ts'
import { listReachableBlobs } from '../../store/reachable-blobs.ts'
import { FEATURE_TREE_OFFERS } from '../../wire/blobs/cas-messages.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'

/** The receiver walks a tree itself, so that it can skip what it has. A node of 0.5 is offered each blob. */
export async function offerEntries(
  store: Pick<BlobStore, 'sizeOf' | 'read'>,
  link: Pick<CasLink, 'supports' | 'offer'>,
  entries: readonly Entry[],
  signal: AbortSignal,
): Promise<void> {
  const takesTrees = await link.supports(FEATURE_TREE_OFFERS)
  const isTree = ({ kind }: Entry): boolean => takesTrees && kind === 'dir'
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
