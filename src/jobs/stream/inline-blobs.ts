/** Packs the blobs that travel inline with a job or its response. The receiver fetches any others that it needs. */
import { mapLimited } from '../../io/async/map-limited.ts'
import { tryDecodeTree } from '../../wire/core/tree-or-none.ts'
import type { ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import { sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { INLINE_JOB_BLOBS_MAX, WANTED_BYTES_MAX } from '../../wire/work/job-messages.ts'
import type { Entry, Tree } from '../../wire/core/tree.ts'
import { inlineRoutesOf, type InlineRoute } from '../input-routes.ts'

/** Before compression. */
const OUTPUT_BYTES_MAX = 2 * 1024 * 1024
const SEEN_MAX = 32_768
const PUTS_AT_ONCE = 128

/** A node's store, or the files and outputs of a client's job. */
export interface JobBlobs {
  read(digest: Digest, bytesMax: number): Promise<Uint8Array | undefined>
  /** Spares the decoding of a listing that the sender has encoded itself. */
  treeOf?(digest: Digest): Tree | undefined
  put(bytes: Uint8Array, ref: BlobRef, options: { readonly isHashed: true }): Promise<BlobRef>
}

/** Shortens a digest to an unboxed integer to save memory. A collision only costs an extra fetch. */
const shortOf = (digest: Digest): number => Number.parseInt(digest.slice(0, 7), 16)

/** The blobs that a worker probably has, because earlier jobs on this stream used them. */
export class SentBlobTracker {
  readonly #seen = new Set<number>()

  /** Records the blob, and returns whether it is new. */
  add(digest: Digest): boolean {
    if (this.#seen.has(shortOf(digest))) return false
    if (this.#seen.size >= SEEN_MAX) this.#seen.clear()
    this.#seen.add(shortOf(digest))
    return true
  }

  forget(digests: readonly Digest[]): void {
    for (const digest of digests) this.#seen.delete(shortOf(digest))
  }
}

export class InlineBlobs {
  readonly blobs: Uint8Array<ArrayBuffer>[] = []
  readonly digests: Digest[] = []
  readonly omitted: BlobRef[] = []
  readonly #jobBlobs: JobBlobs
  readonly #sentBlobs: SentBlobTracker

  constructor(jobBlobs: JobBlobs, sentBlobs = new SentBlobTracker()) {
    this.#jobBlobs = jobBlobs
    this.#sentBlobs = sentBlobs
  }

  async addInputs(job: ResolvedDerivation): Promise<void> {
    for (const route of inlineRoutesOf(job)) await this.#add(route)
  }

  async addWanted(refs: readonly BlobRef[]): Promise<void> {
    const budget = { bytes: WANTED_BYTES_MAX }
    for (const ref of refs) await this.#take(ref, budget)
  }

  addOutputs(outputs: readonly Entry[]): Promise<void> {
    return this.#add({ roots: outputs, bytesMax: OUTPUT_BYTES_MAX })
  }

  /** Adds unseen blobs up to `bytesMax`. Trees go before files, since a missing tree costs an extra round trip. */
  async #add({ roots, bytesMax, skips }: InlineRoute): Promise<void> {
    const budget = { bytes: bytesMax }
    const files: BlobRef[] = roots.filter((entry) => entry.kind === 'file')
    const directories = roots
      .filter((entry) => entry.kind === 'dir')
      .map((ref) => ({ ref, path: '' }))
    for (const { ref, path } of directories) {
      const listing = this.#sentBlobs.add(ref.digest) ? await this.#take(ref, budget) : undefined
      const hasOwnFiles = skips?.(path) !== true
      const tree = listing && (this.#jobBlobs.treeOf?.(ref.digest) ?? tryDecodeTree(listing))
      for (const { name, entry } of tree ?? [])
        if (entry.kind === 'dir') directories.push({ ref: entry, path: `${path}/${name}` })
        else if (entry.kind === 'file' && hasOwnFiles) files.push(entry)
    }
    for (const ref of files) if (this.#sentBlobs.add(ref.digest)) await this.#take(ref, budget)
  }

  async #take(
    { digest, size }: BlobRef,
    budget: { bytes: number },
  ): Promise<Uint8Array | undefined> {
    const fits = size <= budget.bytes && this.blobs.length < INLINE_JOB_BLOBS_MAX
    // Skip unreadable or wrong-sized blobs; the receiver's fetch reports the error.
    const bytes = fits ? await this.#jobBlobs.read(digest, size).catch(() => undefined) : undefined
    if (bytes !== undefined) {
      budget.bytes -= size
      this.blobs.push(new Uint8Array(bytes))
      this.digests.push(digest)
    } else if (this.omitted.length < INLINE_JOB_BLOBS_MAX) this.omitted.push({ digest, size })
    return bytes
  }
}

/** Stores the inline blobs of a message. Throws MESH0503 if the disk is full. */
export function storeInlineBlobs(
  jobBlobs: JobBlobs,
  blobs: readonly Uint8Array[],
): Promise<BlobRef[]> {
  return mapLimited(blobs, PUTS_AT_ONCE, (bytes) =>
    jobBlobs.put(bytes, { digest: sha256(bytes), size: bytes.byteLength }, { isHashed: true }),
  )
}
