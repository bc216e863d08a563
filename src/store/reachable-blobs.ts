/** Lists the blobs reachable from tree entries. */
import { hasCode, MeshError } from '../base/errors.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import { cidOf, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { decodeTree, type Entry, type Tree } from '../wire/core/tree.ts'
import type { BlobStore } from './blob-store.ts'

/**
 * Returns each blob once, directories before their contents. Throws MESH0501 if a directory blob is missing; with
 * `mayBePartial`, skips the contents of a missing or invalid directory instead.
 */
export async function listReachableBlobs(
  store: Pick<BlobStore, 'sizeOf' | 'read'>,
  entries: readonly Entry[],
  { mayBePartial = false } = {},
): Promise<BlobRef[]> {
  const sizes = new Map<Digest, number>()
  // Separate from `sizes`, because a file can have the same digest as a directory.
  const walked = new Set<Digest>()
  const take = async (entry: Entry): Promise<void> => {
    if (entry.kind === 'symlink') return
    const { digest } = entry
    if (!sizes.has(digest)) sizes.set(digest, (await store.sizeOf(digest)) ?? entry.size)
    if (entry.kind !== 'dir' || walked.has(digest)) return
    walked.add(digest)
    const children = await readTree(store, digest).catch((error: unknown) => {
      if (mayBePartial && hasCode(error, 'MESH0210', 'MESH0211', 'MESH0501', 'MESH0502')) return []
      throw error
    })
    for (const child of children) await take(child.entry)
  }
  for (const entry of entries) await take(entry)
  return [...sizes].map(([digest, size]) => ({ digest, size }))
}

async function readTree(store: Pick<BlobStore, 'read'>, digest: Digest): Promise<Tree> {
  const bytes = await store.read(digest, OBJECT_BYTES_MAX)
  if (bytes === undefined)
    throw new MeshError('MESH0501', `tree ${cidOf(digest, 'object')} is not here`)
  return decodeTree(bytes)
}
