/**
 * Announcements of a node's blobs to an index node, sent as deltas of a fingerprinted set. Each delta carries the
 * fingerprints before and after, so repeats are harmless. A renewal is an empty delta.
 */
import * as z from 'zod'
import { DigestBytes, digestBytes, digestFromBytes, DigestHex } from './digest.ts'

/** Minimum size for announcing a blob. Top-level outputs, sources and logs are announced at any size. */
export const ANNOUNCE_BYTES_MIN = 64 * 1024

/** Maximum number of digests that a sender puts in `added` and `gone` combined. */
export const ANNOUNCEMENT_ITEMS_MAX = 4096
/** Maximum number of announced digests per node; the oldest are withdrawn. */
export const ANNOUNCED_BLOBS_MAX = 65_536
/** Lifetime of an announcement unless it is renewed. */
export const ANNOUNCEMENT_TTL_MS = 2 * 3600_000

const DIGEST_BYTES = 32

/** Digests concatenated into one byte string, for fast decoding. */
const Digests = z.codec(
  z
    .instanceof(Uint8Array)
    .refine(
      ({ byteLength }) =>
        byteLength % DIGEST_BYTES === 0 && byteLength <= ANNOUNCEMENT_ITEMS_MAX * DIGEST_BYTES,
      'not a list of digests',
    ),
  z.array(DigestHex).max(ANNOUNCEMENT_ITEMS_MAX),
  {
    decode: (bytes) =>
      Array.from({ length: bytes.byteLength / DIGEST_BYTES }, (_, at) =>
        digestFromBytes(bytes.subarray(at * DIGEST_BYTES, (at + 1) * DIGEST_BYTES)),
      ),
    encode: (digests) => new Uint8Array(Buffer.concat(digests.map(digestBytes))),
  },
)

/** Fingerprint of a set of digests; see set-digest.ts. */
export const BlobSetFingerprint = z.object({ digest: DigestBytes, count: z.int().min(0) })
export type BlobSetFingerprint = z.infer<typeof BlobSetFingerprint>

export const BlobAnnouncement = z.object({
  /** Fingerprint of the node's blob set before the change; null resets the set. */
  from: BlobSetFingerprint.nullable(),
  added: Digests,
  gone: Digests,
  /** Fingerprint of the node's blob set after the change. */
  to: BlobSetFingerprint,
})
export type BlobAnnouncement = z.infer<typeof BlobAnnouncement>

/** The receiver's fingerprint of the sender's blobs, or null. A mismatch means that the update was rejected. */
export const BlobAnnouncementAck = z.object({ held: BlobSetFingerprint.nullable() })
export type BlobAnnouncementAck = z.infer<typeof BlobAnnouncementAck>
