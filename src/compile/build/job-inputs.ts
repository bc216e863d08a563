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
import type { JobBlobs } from '../../jobs/stream/inline-blobs.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import type { DerivationWithBlobs } from '../job/derivation.ts'

const BATCH_MAX = 256
/** A worker waits only seconds for a blob, so a job with more to upload than this does so in advance. */
const ON_DEMAND_BYTES_MAX = { local: 256 * 1024 * 1024, remote: 1024 * 1024 }
/** The node asks for one blob at a time, so blobs up to this size go with the first one of their layer. */
const SMALL_BYTES_MAX = 256 * 1024
/** Up to these limits, uploading is faster than first querying for missing blobs. */
const UNASKED = { bytesMax: 256 * 1024, countMax: 32 }
/** Maximum number of digests remembered as uploaded. The set is cleared when it overflows. */
const UPLOADED_MAX = 100_000
/** The memory for verified inputs, which each worker needs at the start of a build. It is emptied when it is full. */
const READ_BYTES_MAX = 24 * 1024 * 1024

export interface OpenInputs extends Disposable {
  readonly layers: readonly (readonly IngestedBlob[])[]
  /** Aborted with the error of an upload, as when a file has changed since it was hashed. */
  readonly failed: AbortController
}

const bytesOf = (blobs: readonly IngestedBlob[]): number =>
  blobs.reduce((sum, { ref }) => sum + ref.size, 0)
const blobsOf = ({ layers }: OpenInputs): IngestedBlob[] =>
  new Array<IngestedBlob>().concat(...layers)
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
  readonly #read = new Map<Digest, Uint8Array>()
  #readBytes = 0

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
    const bytesMax = isOffered ? ON_DEMAND_BYTES_MAX[this.#client.isHere ? 'local' : 'remote'] : 0
    if (bytesOf(this.#unsent(blobs)) > bytesMax && !(await this.#isCached(derivation)))
      await this.#uploadAll(inputs)
  }

  /** Uploads what this build has not uploaded yet. */
  async store(inputs: OpenInputs): Promise<void> {
    await this.#uploadAll(inputs)
  }

  /** Uploads whatever the node lacks, since it may have evicted earlier uploads. */
  async upload(inputs: OpenInputs): Promise<void> {
    this.#uploaded.clear()
    await this.#uploadAll(inputs)
  }

  /** Reads the blobs of one job. A file that has changed counts as missing, so its new contents go nowhere. */
  readerOf(name: string): JobBlobs['read'] {
    const blobs = new Map<Digest, IngestedBlob>()
    for (const layer of this.#open.get(name)?.layers ?? [])
      for (const blob of layer) blobs.set(blob.ref.digest, blob)
    return async (digest, bytesMax) => {
      const blob = blobs.get(digest)
      if (blob === undefined || blob.ref.size > bytesMax) return undefined
      return this.#read.get(digest) ?? (await this.#readVerified(blob))
    }
  }

  async #readVerified(blob: IngestedBlob): Promise<Uint8Array | undefined> {
    const { digest, size } = blob.ref
    const bytes = await collectBytes(blob.open(), size)
    if (sha256(bytes) !== digest) return undefined
    if ((this.#readBytes += size) > READ_BYTES_MAX) {
      this.#read.clear()
      this.#readBytes = size
    }
    this.#read.set(digest, bytes)
    return bytes
  }

  async #supply(wanted: Set<Digest>): Promise<void> {
    const isWanted = ({ ref }: IngestedBlob): boolean => wanted.has(ref.digest)
    for (const digest of wanted) this.#uploaded.delete(digest)
    for (const { layers, failed } of this.#open.values()) {
      const blobs = layers
        .filter((layer) => layer.some(isWanted))
        .flatMap((layer) =>
          layer.filter((blob) => isWanted(blob) || blob.ref.size <= SMALL_BYTES_MAX),
        )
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
    const isSmall = blobs.length <= UNASKED.countMax && bytesOf(blobs) <= UNASKED.bytesMax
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
