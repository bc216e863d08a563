/**
 * The inputs of a build's unfinished jobs. They stay in the project's files: a direct job carries what is new to its
 * worker, and the node gets only what somebody reads from it. No blob of another job is ever read.
 */
import type { Client } from '../../client/api/client.ts'
import { BlobOffers } from '../../client/upload/blob-offers.ts'
import { uploadBatches } from '../../client/upload/upload-batch.ts'
import { Upload } from '../../client/upload/upload.ts'
import type { IngestedBlob } from '../../files/ingest.ts'
import { batched } from '../../io/async/batcher.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { isCompanion, isUploadedUnasked, onDemandBytesMax } from '../../jobs/input-routes.ts'
import type { JobBlobs } from '../../jobs/stream/inline-blobs.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { keepContents, recentContentsOf } from '../inputs/recent-contents.ts'
import type { DerivationWithBlobs } from '../job/derivation.ts'
import type { LayerBlob } from '../job/layer-tree.ts'

const BATCH_MAX = 256
/** Maximum number of digests remembered as uploaded. The set is cleared when it overflows. */
const UPLOADED_MAX = 100_000

export interface OpenInputs extends Disposable {
  readonly layers: readonly (readonly LayerBlob[])[]
  /** Aborted with the error of an upload, as when a file has changed since it was hashed. */
  readonly failed: AbortController
}

const bytesOf = (blobs: readonly IngestedBlob[]): number =>
  blobs.reduce((sum, { ref }) => sum + ref.size, 0)
const blobsOf = ({ layers }: OpenInputs): LayerBlob[] => new Array<LayerBlob>().concat(...layers)
const digestOf = ({ ref }: IngestedBlob): Digest => ref.digest

export class JobInputs implements Disposable {
  readonly #client: Client
  readonly #isCached: (derivation: Derivation) => Promise<boolean>
  readonly #offers: BlobOffers
  /** By the name of the job. */
  readonly #open = new Map<string, OpenInputs>()
  readonly #uploaded = new Set<Digest>()
  readonly #uploadAll = batched(BATCH_MAX, async (jobs: readonly OpenInputs[]) => {
    await this.#send(jobs.flatMap(blobsOf))
    return []
  })
  #uploadCount = 0

  constructor(client: Client, isCached: (derivation: Derivation) => Promise<boolean>) {
    this.#client = client
    this.#isCached = isCached
    this.#offers = new BlobOffers(client, {
      current: () => this.#open.values().flatMap(blobsOf).map(digestOf),
      upload: batched(BATCH_MAX, async (wants: readonly (readonly Digest[])[]) => {
        await this.#supply(new Set(wants.flat()))
        return []
      }),
    })
  }

  get isUploading(): boolean {
    return this.#uploadCount > 0
  }

  has(name: string): boolean {
    return this.#open.has(name)
  }

  open(name: string, { blobs }: DerivationWithBlobs): OpenInputs {
    const inputs = {
      layers: [...blobs.values()],
      failed: new AbortController(),
      [Symbol.dispose]: () => void this.#open.delete(name),
    }
    this.#open.set(name, inputs)
    return inputs
  }

  /** Resolves when the job may be submitted. Uploads nothing for a cache hit. */
  async offer(inputs: OpenInputs, derivation: Derivation): Promise<void> {
    const blobs = blobsOf(inputs)
    if (blobs.length === 0) return
    const isOffered = await this.#offers.add(blobs.map(digestOf))
    const bytesMax = onDemandBytesMax(this.#client, isOffered)
    const isLarge = bytesOf(blobs) > bytesMax && bytesOf(this.#unsent(blobs)) > bytesMax
    if (isLarge && !(await this.#isCached(derivation))) await this.#uploadAll(inputs)
  }

  /** Uploads what this build has not uploaded yet. */
  async uploadRest(inputs: OpenInputs): Promise<void> {
    await this.#uploadAll(inputs)
  }

  /** Uploads whatever the node lacks, since it may have evicted earlier uploads. */
  async upload(inputs: OpenInputs): Promise<void> {
    this.#uploaded.clear()
    await this.#uploadAll(inputs)
  }

  /** Reads the blobs of one job. A file that has changed counts as missing, so its new contents go nowhere. */
  readerOf(name: string): Pick<JobBlobs, 'read' | 'treeOf'> {
    const inputs = this.#open.get(name)
    // A worker lacks few of the blobs, so an index would cost more than it saves.
    const blobs = inputs === undefined ? [] : blobsOf(inputs)
    const find = (digest: Digest): LayerBlob | undefined =>
      blobs.findLast(({ ref }) => ref.digest === digest)
    return {
      treeOf: (digest) => find(digest)?.tree,
      async read(digest, bytesMax) {
        const blob = find(digest)
        if (blob === undefined || blob.ref.size > bytesMax) return undefined
        const known = blob.bytes ?? recentContentsOf(digest)
        if (known !== undefined) return known
        const bytes = await collectBytes(blob.open(), blob.ref.size)
        if (sha256(bytes) !== digest) return undefined
        keepContents(digest, bytes)
        return bytes
      },
    }
  }

  async #supply(wanted: Set<Digest>): Promise<void> {
    const isWanted = ({ ref }: IngestedBlob): boolean => wanted.has(ref.digest)
    for (const digest of wanted) this.#uploaded.delete(digest)
    for (const { layers, failed } of this.#open.values()) {
      const blobs = layers
        .filter((layer) => layer.some(isWanted))
        .flatMap((layer) => layer.filter((blob) => isWanted(blob) || isCompanion(blob.ref.size)))
      try {
        await this.#send(blobs)
        for (const { ref } of blobs) wanted.delete(ref.digest)
      } catch (error) {
        failed.abort(error)
      }
      if (wanted.size === 0) return
    }
  }

  #unsent(blobs: readonly IngestedBlob[]): IngestedBlob[] {
    return blobs.filter(({ ref }) => !this.#uploaded.has(ref.digest))
  }

  async #send(all: readonly IngestedBlob[]): Promise<void> {
    const upload = new Upload()
    for (const blob of this.#unsent(all)) upload.add(blob)
    const { blobs } = upload
    const isSmall = isUploadedUnasked(blobs.length, bytesOf(blobs))
    this.#uploadCount += 1
    try {
      await (isSmall ? uploadBatches(this.#client, blobs) : upload.send(this.#client))
    } finally {
      this.#uploadCount -= 1
    }
    if (this.#uploaded.size > UPLOADED_MAX) this.#uploaded.clear()
    for (const { ref } of blobs) this.#uploaded.add(ref.digest)
  }

  [Symbol.dispose](): void {
    this.#offers[Symbol.dispose]()
  }
}
