/** Answers a search for a blob that this node has not announced, such as a small one inside a tree. */
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { findIncompleteEntries } from '../../store/incomplete-entries.ts'
import { ANNOUNCE_BYTES_MIN } from '../../wire/core/announcement.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { tryDecodeTree } from '../../wire/core/tree-or-none.ts'

/** A listing counts only with its contents, since the root asks those who answer to retain the tree. Never rejects. */
export async function hasUnannounced(store: FsBlobStore, digest: Digest): Promise<boolean> {
  if (!store.isListed(digest)) return false
  try {
    const size = (await store.sizeOf(digest)) ?? 0
    const bytes = size < ANNOUNCE_BYTES_MIN ? await store.peek(digest, size) : undefined
    // A larger blob is announced, unless the node has too many or has withdrawn it.
    if (bytes === undefined) return false
    if (tryDecodeTree(bytes) === undefined) return true
    return (await findIncompleteEntries(store, [{ kind: 'dir', digest, size }])).length === 0
  } catch {
    return false
  }
}
