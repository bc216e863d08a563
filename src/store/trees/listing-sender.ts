/**
 * Chooses the listings that follow a batch of directories, so that the receiver learns whole trees in one round trip.
 *
 * The receiver names bases: trees that it has. They are walked beside the requested trees, path by path, and a directory
 * that a base has too is skipped with everything below it. So the work grows with the difference, not with the tree.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { hasCode } from '../../base/errors.ts'
import { BATCH_HEAD_BYTES, type BatchBlob } from '../../wire/blobs/blob-batch.ts'
import { LISTINGS_BYTES_MAX } from '../../wire/blobs/cas-messages.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { findIncompleteEntries } from '../incomplete-entries.ts'
import type { BlobStore } from '../blob-store.ts'
import { tryDecodeTree } from '../../wire/core/tree-or-none.ts'

/** Maximum bytes read for one response, including the trees that the receiver already has. */
const READ_BYTES_MAX = 8 * LISTINGS_BYTES_MAX
/** Fixed cost of a lookup, counted toward READ_BYTES_MAX. */
const LOOKUP_BYTES = 512
const READ_BYTES_PER_TURN = 64 * 1024
/** Maximum number of cached directories and subdirectories; the cache is cleared when full. */
const CACHED_MAX = 20_000

type Store = Pick<BlobStore, 'read' | 'missing'>
type Subdirectories = ReadonlyMap<string, Digest>
interface Work {
  readBytes: number
  turnAtBytes: number
}

export class ListingSender {
  readonly #store: Store
  readonly #onSent: (byteCount: number) => void
  readonly #cache = new Map<Digest, Subdirectories>()
  #cachedCount = 0

  /** `store` must be local: the trees that the receiver has are read only for diffing, and are not worth downloading. */
  constructor(store: Store, onSent: (byteCount: number) => void) {
    this.#store = store
    this.#onSent = onSent
  }

  /** Whether the store has this directory with all its contents. That counts as a use, since a download may follow. */
  async hasWhole({ digest, size }: BlobRef): Promise<boolean> {
    return (await findIncompleteEntries(this.#store, [{ kind: 'dir', digest, size }])).length === 0
  }

  /** Yields the listings of all subdirectories of `roots`, parents first, up to LISTINGS_BYTES_MAX. Skips missing ones. */
  async *below(roots: readonly Digest[], bases: readonly Digest[]): AsyncGenerator<BatchBlob> {
    const skipped = new Set([...roots, ...bases])
    const queue = [...new Set(roots)].map((digest) => ({ digest, bases, isRoot: true }))
    const work = { readBytes: 0, turnAtBytes: 0 }
    const compared = new Map<Digest, Subdirectories>()
    let sentBytes = 0
    for (const { digest, bases: counterparts, isRoot } of queue) {
      const bytes = await this.#read(digest, work)
      if (bytes === undefined) continue
      if (!isRoot) {
        sentBytes += BATCH_HEAD_BYTES + bytes.byteLength
        if (sentBytes > LISTINGS_BYTES_MAX) return
        this.#onSent(bytes.byteLength)
        yield { ref: { digest, size: bytes.byteLength }, bytes }
      }
      const children = this.#cache.get(digest) ?? this.#decode(digest, bytes)
      if (children.size === 0) continue
      for (const base of counterparts) {
        if (compared.has(base)) continue
        const known = this.#cache.get(base) ?? this.#decode(base, await this.#read(base, work))
        compared.set(base, known)
        for (const child of known.values()) skipped.add(child)
      }
      for (const [name, child] of children) {
        if (skipped.has(child) || queue.length * LOOKUP_BYTES > READ_BYTES_MAX) continue
        skipped.add(child)
        const atPath = counterparts.flatMap((base) => compared.get(base)?.get(name) ?? [])
        queue.push({ digest: child, bases: [...new Set(atPath)], isRoot: false })
      }
    }
  }

  async #read(digest: Digest, work: Work): Promise<Uint8Array | undefined> {
    if (work.readBytes > READ_BYTES_MAX) return undefined
    if (work.readBytes - work.turnAtBytes >= READ_BYTES_PER_TURN) {
      work.turnAtBytes = work.readBytes
      await nextTurn()
    }
    const bytes = await this.#store.read(digest, OBJECT_BYTES_MAX).catch((error: unknown) => {
      if (!hasCode(error, 'MESH0211')) throw error
      return undefined
    })
    work.readBytes += LOOKUP_BYTES + (bytes?.byteLength ?? 0)
    return bytes
  }

  #decode(digest: Digest, bytes: Uint8Array | undefined): Subdirectories {
    const children = new Map<string, Digest>()
    if (bytes === undefined) return children
    for (const { name, entry } of tryDecodeTree(bytes) ?? [])
      if (entry.kind === 'dir') children.set(name, entry.digest)
    if (this.#cachedCount > CACHED_MAX) {
      this.#cache.clear()
      this.#cachedCount = 0
    }
    this.#cache.set(digest, children)
    this.#cachedCount += 1 + children.size
    return children
  }
}
