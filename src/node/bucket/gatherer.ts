/** Lists the blobs of outputs, pins and images, and fetches any that neither this node nor the bucket has. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { hasCode } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { ContentRef } from '../../wire/blobs/bucket.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { decodeTree } from '../../wire/core/tree.ts'

/** Maximum number of blobs in a tree; equal to the fetcher's limit. */
const TREE_BLOBS_MAX = 500_000
const BLOBS_PER_TURN = 256

export interface GatherBlobsDeps {
  /** The local store, falling back to the bucket. */
  readonly served: Pick<BlobStore, 'read'>
  /** Returns whether the store or the bucket has the blob, without reading it. */
  readonly isAtHand: (ref: BlobRef) => boolean
  /** Asks the root to copy the entries to this node. Never rejects. */
  readonly bring: (entries: readonly ContentRef[]) => Promise<void>
}

/** Yields each entry with its blobs, or with undefined if any blob is unavailable. */
export async function* gatherBlobs(
  deps: GatherBlobsDeps,
  entries: readonly ContentRef[],
): AsyncGenerator<readonly [ContentRef, BlobRef[] | undefined]> {
  const lacking: ContentRef[] = []
  for (const entry of entries) {
    const refs = await blobsOf(deps, entry)
    if (refs === undefined) lacking.push(entry)
    else yield [entry, refs]
  }
  if (lacking.length > 0) await deps.bring(lacking)
  for (const entry of lacking) yield [entry, await blobsOf(deps, entry)]
}

/** Lists a tree's blobs breadth-first, like the fetcher, so that each fetch batch is one contiguous range of a pack. */
async function blobsOf(deps: GatherBlobsDeps, root: ContentRef): Promise<BlobRef[] | undefined> {
  const refs: BlobRef[] = []
  // Tracked per kind, since a file can have the same digest as a directory listing.
  const seen = { file: new Set<Digest>(), dir: new Set<Digest>() }
  for (let level = [root]; level.length > 0;) {
    const next: ContentRef[] = []
    for (const { digest, size, kind } of level) {
      if (size === 0) continue
      if (refs.push({ digest, size }) % BLOBS_PER_TURN === 1) await nextTurn()
      if (!deps.isAtHand({ digest, size })) return undefined
      const children = kind === 'dir' ? await childrenOf(deps, digest) : []
      if (children === undefined) return undefined
      for (const child of children)
        if (seen[child.kind].size < seen[child.kind].add(child.digest).size) next.push(child)
      if (seen.file.size + seen.dir.size > TREE_BLOBS_MAX) return undefined
    }
    level = next
  }
  return refs
}

async function childrenOf(
  { served }: GatherBlobsDeps,
  digest: Digest,
): Promise<ContentRef[] | undefined> {
  try {
    const bytes = await served.read(digest, OBJECT_BYTES_MAX)
    return (
      bytes && decodeTree(bytes).flatMap(({ entry }) => (entry.kind === 'symlink' ? [] : entry))
    )
  } catch (error) {
    if (hasCode(error, 'MESH0210', 'MESH0211', 'MESH0501', 'MESH0502')) return undefined
    throw error
  }
}
