/**
 * The interface for fetching blobs from peers (over HTTP or a frame channel) and HTTP mirrors. Sources are untrusted:
 * the store verifies all bytes.
 */
import type { ChunkList } from '../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../wire/core/digest.ts'
import type { SourceActivity } from './fetch/progress.ts'

/** Blobs up to this size are fetched many at a time and held in memory. */
export const SMALL_BLOB_BYTES_MAX = 256 * 1024
export const BATCH_ITEMS_MAX = 1024
/** Maximum number of concurrent blob or batch requests per node. */
export const CONCURRENT_FETCHES_MAX = 32
export const SOURCE_CONNECT_TIMEOUT_MS = 2_000
export const SIZE_QUERY_TIMEOUT_MS = 5_000
/** Timeout for fetching a chunk list. The source may have to read the whole blob to compute the list. */
export const CHUNK_LIST_TIMEOUT_MS = 15_000

/** A byte range, which must lie within the blob. */
export interface FetchRange {
  readonly offsetBytes: number
  readonly lengthBytes?: number
  readonly signal: AbortSignal
  /** Reports activity on a shared connection, where the request may be queued behind others. */
  readonly onActivity?: (activity: SourceActivity) => void
}

export interface BatchFetchOptions {
  readonly signal: AbortSignal
  /**
   * Trees that the caller already has; set only when requesting directories. The source may then add descendant
   * listings that are not in these trees, parents first, up to LISTINGS_BYTES_MAX.
   */
  readonly bases?: readonly Digest[] | undefined
}

export interface WholeBlobResponse {
  readonly sizeBytes: number
  readonly body?: AsyncIterable<Uint8Array>
}

export interface SizeOptions {
  readonly signal: AbortSignal
  /** The blob is a directory, and counts only with all its contents. Mirrors ignore that. */
  readonly isWholeTree?: boolean | undefined
}

/** Asks for `isWholeTree` in a HEAD request. */
export const WHOLE_TREE_HEADER = 'mesh-whole-tree'

export interface BlobSource {
  /** Name that is unique among the node's sources; used for display, bans and scores. */
  readonly name: string
  readonly kind: 'peer' | 'mirror'
  /** A cheaper route to the same holder, and whether its port has accepted a connection. */
  readonly direct?: { readonly source: BlobSource; readonly isListening: () => boolean } | undefined
  /**
   * Streams a range of a blob. Returns undefined if the source lacks the blob or cannot serve the range now. The bytes
   * are unverified, but never exceed the range. Throws SourceError.
   */
  fetch(ref: BlobRef, options: FetchRange): Promise<AsyncIterable<Uint8Array> | undefined>
  /**
   * Requests a blob whose size is unknown; undefined if the source lacks it. Without a `body`, the caller has only learned
   * the size. Aborting the signal ends the body. Throws SourceError.
   */
  fetchWhole?(
    digest: Digest,
    options: { readonly signal: AbortSignal },
  ): Promise<WholeBlobResponse | undefined>
  /** Returns a blob's chunk list, if the source has one. Throws SourceError. */
  chunkList?(
    digest: Digest,
    options: { readonly size?: number; readonly signal: AbortSignal },
  ): Promise<ChunkList | undefined>
  /**
   * Streams blobs of at most SMALL_BLOB_BYTES_MAX each as a batch (wire/blobs/blob-batch.ts), in any order, skipping
   * missing ones. Nothing is verified. Each buffer is valid until the next iteration.
   */
  fetchMany?(refs: readonly BlobRef[], options: BatchFetchOptions): AsyncIterable<Uint8Array>
  /** Whether a local index shows that the source has none of the blobs, so that it need not be queried. */
  lacksAll?(refs: readonly BlobRef[]): boolean
  /** Returns the blob's size as the source reports it; undefined if the blob is missing or its size unknown. */
  sizeOf?(digest: Digest, options: SizeOptions): Promise<number | undefined>
  /** Whether a firewall seems to drop the requests, so that the next source should be asked at once. Never rejects. */
  isBlocked?(): Promise<boolean>
  /** Reports that the source sent wrong bytes for the blob, so that it can check its copy. Never rejects. */
  complain?(digest: Digest): Promise<void>
  /** Returns, for each digest, whether the source has the blob. */
  has?(digests: readonly Digest[], options: { readonly signal: AbortSignal }): Promise<boolean[]>
}

/** A failed fetch. `wrong` (invalid data) bans the source; `stalled` and `failed` cause a backoff. */
export class SourceError extends Error {
  override readonly name = 'SourceError'
  readonly reason: 'wrong' | 'stalled' | 'failed'

  constructor(reason: SourceError['reason'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.reason = reason
  }
}

/** Thrown when a source answers a bounded range request with the whole blob. */
export class RangeUnsupportedError extends SourceError {
  constructor() {
    super('failed', 'sends all when asked for a part')
  }
}
