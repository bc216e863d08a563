/** Bucket messages: the bucket's state, calls from store nodes to the root, and presigned blob URLs. */
import * as z from 'zod'
import { DigestBytes, DigestHex, Size } from '../core/digest.ts'
import { IMAGES_MAX } from '../images/images.ts'
import { ImageName, NodeName, PeerId, text } from '../core/names.ts'
import { RestoreLossPeriod } from '../trust/roots.ts'

export const BATCH_ENTRIES_MAX = 4_096
export const QUOTA_BYTES_DEFAULT = 100 * 1024 ** 3
export const PROBLEMS_MAX = 8
export const PROBLEM_CHARS_MAX = 1_000

const count = z.int().min(0)

/** A bucket as one store node sees it. */
export const BucketState = z.object({
  node: NodeName,
  /** `s3://NAME/PREFIX`. */
  url: text(1024),
  /** False until the node has read the bucket's list of contents once. */
  isLoaded: z.boolean(),
  objects: count,
  usedBytes: count,
  quotaBytes: count,
  /** The size of the packs that pins and images keep from collection. */
  heldBytes: count,
  pins: count,
  images: count,
  /** Number of outputs, pins and images not yet uploaded; all unsaved cache entries count as one. */
  waiting: count,
  /** Number of bucket requests since the node started. */
  requests: count,
  problems: z.array(text(PROBLEM_CHARS_MAX)).max(PROBLEMS_MAX),
})
export type BucketState = z.infer<typeof BucketState>

/** A file, or a directory with its contents. */
export const ContentRef = z.object({ digest: DigestHex, size: Size, kind: z.enum(['file', 'dir']) })
export type ContentRef = z.infer<typeof ContentRef>

/** `POST /api/bucket-turn`: a store node reports its state and long-polls for work. */
export const BucketPollRequest = z.object({
  node: PeerId,
  state: BucketState,
  /** Whether the node has read the bucket and its last write did not fail. */
  isWell: z.boolean(),
  /** Whether the node is ready for a new batch of outputs to upload. */
  wantsBatch: z.boolean(),
  hasCacheIndex: z.boolean(),
  /** Bytes that the node has written since its start. */
  writtenBytes: count,
  /** Changes each time that the node finds packs lost, so that the root offers all outputs again. */
  losses: count.optional(),
  /** Id of the batch that the node is uploading to the bucket. */
  batch: text(64).optional(),
  /** Confirms that the last batch was uploaded, except for `failed`. Unconfirmed batches are reassigned. */
  done: z.object({ batch: text(64), failed: z.array(DigestHex).max(BATCH_ENTRIES_MAX) }).optional(),
})
export type BucketPollRequest = z.infer<typeof BucketPollRequest>

export const BucketPollResponse = z.object({
  batch: z.object({ id: text(64), entries: z.array(ContentRef).max(BATCH_ENTRIES_MAX) }).optional(),
  /** All named images, for the one node that saves them. */
  images: z
    .array(z.object({ name: ImageName, digest: DigestHex, size: Size }))
    .max(IMAGES_MAX)
    .optional(),
  /** Time span whose changes the root lost when restored from backup. Images saved to the bucket then are kept. */
  lost: RestoreLossPeriod.optional(),
  /** Whether this node is the one that the root chose to upload the named caches' entries. */
  savesCaches: z.boolean(),
  /** The largest quota of the nodes with this bucket; complete once all had time to report. */
  quota: z.object({ bytes: count, isComplete: z.boolean() }),
})
export type BucketPollResponse = z.infer<typeof BucketPollResponse>

/** `POST /api/bucket-bring`: asks the root to have entries copied to the node. Repeated until `isDone`. */
export const CopyToNodeRequest = z.object({
  node: PeerId,
  entries: z.array(ContentRef).max(BATCH_ENTRIES_MAX),
})
export type CopyToNodeRequest = z.infer<typeof CopyToNodeRequest>
export const CopyToNodeResponse = z.object({ isDone: z.boolean() })
export type CopyToNodeResponse = z.infer<typeof CopyToNodeResponse>

/** Request header of clients that can follow presigned URLs. A response with such URLs has `PRESIGNED_RANGES_STATUS`. */
export const ACCEPTS_PRESIGNED_HEADER = 'mesh-bucket'
export const PRESIGNED_RANGES_STATUS = 300
export const PRESIGNED_RANGES_MAX = 1_024

/** Presigned URLs. Each is valid only with the `Range` header for its bytes, since a pack has blobs of other users. */
export const PresignedRanges = z.object({
  ranges: z
    .array(
      z.object({
        url: text(4096),
        offsetBytes: Size,
        lengthBytes: Size.min(1),
        /** The blobs that make up the range, in order. Only in batch responses. */
        blobs: z.array(DigestBytes).max(PRESIGNED_RANGES_MAX),
      }),
    )
    .max(PRESIGNED_RANGES_MAX),
})
export type PresignedRanges = z.infer<typeof PresignedRanges>
