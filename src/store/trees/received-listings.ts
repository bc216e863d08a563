/** The listings that peers send during one fetch of trees. A listing is accepted only if a verified parent names it. */
import type { BatchBlob } from '../../wire/blobs/blob-batch.ts'
import { LISTINGS_BYTES_MAX } from '../../wire/blobs/cas-messages.ts'
import { sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import type { Tree } from '../../wire/core/tree.ts'
import { tryDecodeTree } from '../../wire/core/tree-or-none.ts'

export class ReceivedListings {
  /** Names of the sources that sent listings. */
  readonly senders = new Set<string>()
  /** Decoded listings, up to LISTINGS_BYTES_MAX, so that the tree walk need not read them again. */
  readonly decoded = new Map<Digest, Tree>()
  readonly #expectedSizes = new Map<Digest, number>()
  #bytes = 0

  isExpected({ digest, size }: BlobRef): boolean {
    return this.#expectedSizes.get(digest) === size
  }

  /** Records a received directory listing. Ignores corrupt bytes, which the store rejects and reports. */
  add(sender: string, { ref, bytes }: BatchBlob): void {
    const tree = sha256(bytes) === ref.digest ? tryDecodeTree(bytes) : undefined
    if (tree === undefined) return
    this.senders.add(sender)
    this.#expectedSizes.delete(ref.digest)
    this.#bytes += ref.size
    if (this.#bytes <= LISTINGS_BYTES_MAX) this.decoded.set(ref.digest, tree)
    for (const { entry } of tree)
      if (entry.kind === 'dir') this.#expectedSizes.set(entry.digest, entry.size)
  }
}
