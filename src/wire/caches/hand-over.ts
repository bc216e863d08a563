/** Messages for finding the data that exists only on one node, and handing it over to other nodes. */
import * as z from 'zod'
import { truncateText } from '../../base/truncate-text.ts'
import { BucketState, PROBLEM_CHARS_MAX, PROBLEMS_MAX, ContentRef } from '../blobs/bucket.ts'
import { CopyProof } from '../blobs/copies.ts'
import { CACHE_ITEMS_MAX, CacheEntry } from './cache-messages.ts'
import { OBJECT_BYTES_MAX } from '../codec/cbor.ts'
import { BlobRefWire, DigestBytes } from '../core/digest.ts'
import { ImageName, NodeName, PeerId, text } from '../core/names.ts'
import { PeerRecord } from '../trust/peer-record.ts'
import { Pin } from '../blobs/storage.ts'

export const SUCCESSORS_MAX = 16
/** Maximum length of each list in a hand-over plan. */
export const HAND_OVER_ENTRIES_MAX = 15_000
export const OFFERED_BLOBS_MAX = 2_048
/** Maximum number each of images, pins and caches listed in a report. */
export const REPORT_ITEMS_MAX = 100

const count = z.int().min(0)
/** dag-cbor in base64. */
const Packed = z.string().max(2 * OBJECT_BYTES_MAX)

/** The answer of `mesh nodes check`: the data that would be lost with a node. */
export const NodeRemovalCheck = z.object({
  node: NodeName,
  /** Whether the node can be removed without losing data. */
  isSafe: z.boolean(),
  /** Number of blobs that only this node has, including those of images, pins and cache values. */
  blobs: count,
  bytes: count,
  images: z.array(ImageName).max(REPORT_ITEMS_MAX),
  /** CIDs of the pins that would be lost. */
  pins: z.array(text(128)).max(REPORT_ITEMS_MAX),
  caches: z.array(z.object({ name: text(128), entries: count })).max(REPORT_ITEMS_MAX),
  /** Why data was not handed over, or why the answer is incomplete. */
  problems: z.array(text(PROBLEM_CHARS_MAX)).max(PROBLEMS_MAX),
})
export type NodeRemovalCheck = z.infer<typeof NodeRemovalCheck>

export const safeToRemove = (node: string): NodeRemovalCheck => ({
  node,
  isSafe: true,
  blobs: 0,
  bytes: 0,
  images: [],
  pins: [],
  caches: [],
  problems: [],
})

export const markUnsafeToRemove = (
  check: NodeRemovalCheck,
  ...problems: readonly string[]
): NodeRemovalCheck => ({
  ...check,
  isSafe: false,
  problems: [...problems, ...check.problems]
    .slice(0, PROBLEMS_MAX)
    .map((problem) => truncateText(problem, PROBLEM_CHARS_MAX - 1).toWellFormed()),
})

/** `POST /api/nodes/check`. The client repeats the call until the answer has `check`. */
export const RemovalCheckRequest = z.object({ name: text(128), handsOver: z.boolean().optional() })
export type RemovalCheckRequest = z.infer<typeof RemovalCheckRequest>
export const RemovalCheckProgress = z.object({
  check: NodeRemovalCheck.optional(),
  /** How far the current pass has come. It may end before `storedBlobs`, since not every blob needs a copy. */
  progress: z
    .object({ phase: z.enum(['copying', 'verifying']), blobs: count, storedBlobs: count })
    .optional(),
})
export type RemovalCheckProgress = z.infer<typeof RemovalCheckProgress>

/** The answer of `POST /api/nodes/pins`: the pins that a node has not handed over. */
export const LonePins = z.object({
  cids: NodeRemovalCheck.shape.pins,
  count,
  /** The number of pins that this call has handed over. */
  movedCount: count,
  problems: NodeRemovalCheck.shape.problems,
})
export type LonePins = z.infer<typeof LonePins>

/** The problem of a node that has pins, but no role that may pass them on. */
export const ONLY_STORES_HAND_OVER =
  'only the pins of store nodes are handed over; run mesh pin on one'

/** `POST /api/hand-over-plan`. A leaving node is not chosen as a successor until it reconnects. */
export const HandOverPlanRequest = z.object({
  node: PeerId,
  isLeaving: z.boolean(),
  /** Asks for a sixteenth of the entries: those whose digests begin with this hex digit. */
  prefix: text(1).optional(),
})
export type HandOverPlanRequest = z.infer<typeof HandOverPlanRequest>

export const Successor = z.object({ record: PeerRecord, isKeeper: z.boolean() })
export type Successor = z.infer<typeof Successor>

export const HandOverPlan = z.object({
  /** Remaining store nodes, cache keepers first. */
  successors: z.array(Successor).max(SUCCESSORS_MAX),
  /** Outputs and logs that the node may have. */
  outputs: z.array(ContentRef).max(HAND_OVER_ENTRIES_MAX),
  /** Other entries that active requests need. They are not uploaded to a bucket. */
  sources: z.array(ContentRef).max(HAND_OVER_ENTRIES_MAX),
  images: z.array(ContentRef.extend({ name: ImageName })).max(HAND_OVER_ENTRIES_MAX),
  /** Whether a list was truncated, in which case all of the node's blobs are considered needed. */
  isCut: z.boolean(),
})
export type HandOverPlan = z.infer<typeof HandOverPlan>

/** Asks a successor which items it lacks. With `takes`, it first tries to copy them. */
export const HandOverOffer = z.object({
  takes: z.boolean(),
  blobs: z.array(BlobRefWire).max(OFFERED_BLOBS_MAX).optional(),
  /** Whether blobs in the successor's bucket count as present. */
  countsBucket: z.boolean().optional(),
  entries: z.array(CacheEntry).max(CACHE_ITEMS_MAX).optional(),
  pin: Pin.optional(),
  proof: CopyProof.optional(),
})
export type HandOverOffer = z.infer<typeof HandOverOffer>

export const HandOverOfferResponse = z.object({
  blobs: z.array(DigestBytes).max(OFFERED_BLOBS_MAX),
  /** Indexes of the offered entries that the successor lacks. */
  entries: z.array(count).max(CACHE_ITEMS_MAX),
  lacksPin: z.boolean(),
  /** Position up to which the successor has replicated the stopping node's cache change log. */
  position: count,
  /** Id of the change log that `position` refers to. */
  log: z.number(),
  /** The successor is still downloading or verifying, and the offer is to be repeated. */
  isBusy: z.boolean(),
  /** Whether the other blobs are verified and synced. */
  isVerified: z.boolean().optional(),
  problem: text(PROBLEM_CHARS_MAX).optional(),
})
export type HandOverOfferResponse = z.infer<typeof HandOverOfferResponse>

/** `POST /api/hand-over-offer`. The root passes the offer on, since the two nodes may have no link. */
export const HandOverOfferRequest = z.object({ node: PeerId, to: PeerId, offer: Packed })
export type HandOverOfferRequest = z.infer<typeof HandOverOfferRequest>
/** Holds a `HandOverPlan` or a `HandOverOfferResponse`. */
export const EncodedHandOverResponse = z.object({ packed: Packed })
export type EncodedHandOverResponse = z.infer<typeof EncodedHandOverResponse>

/** The calls that the root makes to a node during a data hand-over. */
export const HandOverCall = z.discriminatedUnion('kind', [
  z.object({ kind: z.literal('check'), handsOver: z.boolean() }),
  z.object({ kind: z.literal('pins'), handsOver: z.boolean() }),
  z.object({ kind: z.literal('offer'), from: PeerRecord, offer: HandOverOffer }),
  z.object({ kind: z.literal('bucket') }),
])
export type HandOverCall = z.infer<typeof HandOverCall>

export const HandOverResponse = RemovalCheckProgress.extend({
  /** Set with each `check`, which a root of 0.8 trusts only then. */
  isVerified: z.boolean().optional(),
  lacking: HandOverOfferResponse.optional(),
  bucket: BucketState.optional(),
  lonePins: LonePins.optional(),
})
export type HandOverResponse = z.infer<typeof HandOverResponse>
