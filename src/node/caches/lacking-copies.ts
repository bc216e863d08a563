/**
 * Selects the copies that a keeper lacks and should download. In a full store most old results are lacking because they
 * were evicted, and restoring those would evict newer ones.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { findIncompleteEntries, type BlobEntry } from '../../store/incomplete-entries.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { encodeTree } from '../../wire/core/tree.ts'
import { findUnconfirmed, storeHolder } from '../blobs/verified-copies.ts'
import type { BlobFetchPass } from './keeper-blob-sync.ts'

/** Number of damaged blobs that are replaced whatever their age. */
const DAMAGED_MAX = 10_000
const EMPTY_LISTING = encodeTree([])

export interface WantedCopy {
  readonly entry: BlobEntry
  readonly usedAtWallMs: number
}

type Store = Pick<
  FsBlobStore,
  'missing' | 'verify' | 'isListed' | 'peek' | 'space' | 'oldestUseWallMs' | 'completeTrees'
>

export class LackingCopies {
  readonly #store: Store
  readonly #damaged = new BoundedMap<Digest, true>(DAMAGED_MAX)

  constructor(store: Store) {
    this.#store = store
  }

  /** Must be called for all blobs that leave the store. */
  onGone(digests: readonly Digest[], { isDamaged }: { readonly isDamaged: boolean }): void {
    for (const digest of digests)
      if (isDamaged) this.#damaged.setNewest(digest, true)
      else this.#damaged.delete(digest)
  }

  async among(copies: readonly WantedCopy[], { kind }: BlobFetchPass): Promise<BlobEntry[]> {
    const store = this.#store
    const entries = copies.map(({ entry }) => entry)
    if (kind === 'new')
      return this.#incomplete(
        entries,
        async (refs) => {
          // Another node has just used these blobs, and `missing` counts as a use here.
          await store.missing(refs)
          return findUnconfirmed(refs, [storeHolder(store)])
        },
        { isUse: true },
      )
    const unlisted = async (refs: readonly BlobRef[]): Promise<BlobRef[]> =>
      refs.filter(({ digest }) => !store.isListed(digest))
    const lacking = new Set(await this.#incomplete(entries, unlisted))
    if (lacking.size === 0) return []
    const damaged = new Set(
      await this.#incomplete([...lacking], (refs) =>
        unlisted(refs.filter(({ digest }) => this.#damaged.has(digest))),
      ),
    )
    const oldestMs = (await store.oldestUseWallMs()) ?? -Infinity
    let { spareBytes } = store.space()
    return copies.flatMap(({ entry, usedAtWallMs }) => {
      if (!lacking.has(entry)) return []
      if (usedAtWallMs < oldestMs && !damaged.has(entry) && entry.size > spareBytes) return []
      spareBytes -= entry.size
      return entry
    })
  }

  /** Returns the entries that contain a blob which `missing` selects. */
  #incomplete(
    entries: readonly BlobEntry[],
    missing: Store['missing'],
    { isUse = false } = {},
  ): Promise<BlobEntry[]> {
    const read: Store['peek'] = async (digest, bytesMax) =>
      this.#store.isListed(digest) ? this.#store.peek(digest, bytesMax) : EMPTY_LISTING
    const { completeTrees } = this.#store
    return findIncompleteEntries({ missing, read, completeTrees }, entries, { isUse })
  }
}
