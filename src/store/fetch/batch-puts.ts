/** Stores the blobs of a batch several at a time, so that they share a write of the index. */
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { BlobStore } from '../blob-store.ts'

const AT_ONCE = 32

export class ConcurrentBlobWriter {
  readonly #store: BlobStore
  readonly #onStored: (ref: BlobRef) => void
  readonly #running = new Map<Digest, Promise<void>>()
  /** The first blob that the store refused. */
  failure: { readonly digest: Digest; readonly error: unknown } | undefined

  constructor(store: BlobStore, onStored: (ref: BlobRef) => void) {
    this.#store = store
    this.#onStored = onStored
  }

  /** Number of writes in progress. */
  get count(): number {
    return this.#running.size
  }

  /** Starts storing a blob, unless that is already in progress. Resolves when the next blob may be added. */
  async add(ref: BlobRef, bytes: Uint8Array): Promise<void> {
    if (!this.#running.has(ref.digest)) this.#running.set(ref.digest, this.#put(ref, bytes))
    if (this.#running.size >= AT_ONCE) await this.settle()
  }

  /** Waits for all pending writes. Never rejects. */
  async settle(): Promise<void> {
    await Promise.all(this.#running.values())
  }

  async #put(ref: BlobRef, bytes: Uint8Array): Promise<void> {
    try {
      await this.#store.put(bytes, ref)
      this.#onStored(ref)
    } catch (error) {
      this.failure ??= { digest: ref.digest, error }
    }
    this.#running.delete(ref.digest)
  }
}
