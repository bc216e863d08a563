/** Recently used directory listings in decoded form, so that fetching and patching a tree decode each listing once. */
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { decodeTree, type Tree } from '../../wire/core/tree.ts'
import type { BlobStore } from '../blob-store.ts'

/** Maximum number of cached entries, which take about 10 MiB. The least recently used listings are dropped. */
const ENTRIES_MAX = 40_000
/** A listing with more entries is not cached, since it would displace too many others. */
const LISTING_ENTRIES_MAX = ENTRIES_MAX / 8

export class DecodedListings {
  readonly #store: Pick<BlobStore, 'read'>
  readonly #listings = new Map<Digest, Tree>()
  #entryCount = 0

  constructor(store: Pick<BlobStore, 'read'>) {
    this.#store = store
  }

  /** Returns undefined if the listing is neither cached nor in the store. Throws MESH0210 if it is malformed. */
  async read(digest: Digest): Promise<Tree | undefined> {
    let listing = this.#listings.get(digest)
    if (listing === undefined) {
      const bytes = await this.#store.read(digest, OBJECT_BYTES_MAX)
      if (bytes === undefined) return undefined
      listing = decodeTree(bytes)
    }
    if (listing.length <= LISTING_ENTRIES_MAX) this.#keep(digest, listing)
    return listing
  }

  #keep(digest: Digest, listing: Tree): void {
    if (!this.#listings.delete(digest)) this.#entryCount += listing.length
    this.#listings.set(digest, listing)
    if (this.#entryCount <= ENTRIES_MAX) return
    // Free a tenth at once, since each new iterator first passes the deleted entries of the map.
    for (const [oldest, { length }] of this.#listings) {
      this.#listings.delete(oldest)
      this.#entryCount -= length
      if (this.#entryCount <= 0.9 * ENTRIES_MAX) return
    }
  }
}
