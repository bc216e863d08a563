/** Redirects readers to presigned URLs for blobs that are in the bucket but not on this node's disk. */
import { mapLimited } from '../../io/async/map-limited.ts'
import { PRESIGNED_RANGES_MAX, type PresignedRanges } from '../../wire/blobs/bucket.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { SMALL_BLOB_BYTES_MAX } from '../blob-source.ts'
import type { BlobRange } from '../blob-store.ts'
import type { BucketReader } from './bucket-reader.ts'
import { locateInPackOrder } from './bucket-source.ts'
import type { ObjectRange, BucketClient } from './bucket-client.ts'

/** Maximum number of ranges per batch. Beyond it, proxying takes fewer requests, since this node can read across gaps. */
const BATCH_RANGES_MAX = 8

type Range = ObjectRange & { readonly blobs: Digest[] }

interface PresignerDeps {
  readonly objects: Pick<BucketClient, 'presign'>
  readonly reader: BucketReader
  readonly isHere: (digest: Digest) => boolean
}

/** Presigns bucket URLs for blobs. Its methods return undefined if this node should send the bytes itself. */
export class Presigner {
  readonly #deps: PresignerDeps

  constructor(deps: PresignerDeps) {
    this.#deps = deps
  }

  /** Presigns a range of a large blob. Proxying a small blob is cheaper than a second connection. */
  async ofBlob(digest: Digest, range: BlobRange): Promise<PresignedRanges | undefined> {
    const { reader, isHere } = this.#deps
    const size = isHere(digest) ? undefined : reader.sizeOf(digest)
    if (size === undefined || size <= SMALL_BLOB_BYTES_MAX) return undefined
    const extents = reader.extentsOf({ digest, size }, range)
    if (extents === undefined || extents.length > PRESIGNED_RANGES_MAX) return undefined
    return this.#sign(extents.map((extent) => ({ ...extent, blobs: [] })))
  }

  async ofBatch(digests: readonly Digest[]): Promise<PresignedRanges | undefined> {
    const { reader, isHere } = this.#deps
    if (digests.every(isHere)) return undefined
    const refs = digests.map((digest) => ({ digest, size: reader.sizeOf(digest) ?? Infinity }))
    if (refs.some(({ size }) => size > SMALL_BLOB_BYTES_MAX)) return undefined
    const ranges: Range[] = []
    for (const { ref, key, offsetBytes } of locateInPackOrder(reader, refs)) {
      const last = ranges.at(-1)
      if (last?.key === key && last.offsetBytes + last.lengthBytes === offsetBytes) {
        last.blobs.push(ref.digest)
        ranges[ranges.length - 1] = { ...last, lengthBytes: last.lengthBytes + ref.size }
      } else ranges.push({ key, offsetBytes, lengthBytes: ref.size, blobs: [ref.digest] })
    }
    return ranges.length > BATCH_RANGES_MAX ? undefined : this.#sign(ranges)
  }

  async #sign(ranges: readonly Range[]): Promise<PresignedRanges> {
    return {
      ranges: await mapLimited(ranges, BATCH_RANGES_MAX, async (range) => {
        const { offsetBytes, lengthBytes, blobs } = range
        return { url: await this.#deps.objects.presign(range), offsetBytes, lengthBytes, blobs }
      }),
    }
  }
}
