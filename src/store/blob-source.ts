/**
 * The one interface of everything that blobs are fetched from: peers over HTTP or over a frame channel,
 * and plain HTTP mirrors. A source is asked and may fail or lie; only the store decides what is true.
 */
import type { ChunkList } from '../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../wire/core/digest.ts'

/** Blobs up to this size are fetched many at a time and held in memory. */
export const SMALL_BLOB_BYTES_MAX = 256 * 1024
/** The most blobs of one batched request. */
export const BATCH_ITEMS_MAX = 1024
/** The most requests for blobs or batches that a node has open. */
export const REQUESTS_AT_ONCE = 32
/** A source that gives nothing for this long in the middle of an answer has stalled. */
export const STALL_MS = 5_000
export const CONNECT_MS = 2_000
/** How long a source may take to tell the size of a blob. */
export const SIZE_MS = 5_000
/** A chunk list may have to be made by reading the whole blob. */
export const LIST_MS = 15_000

/** The range is within the blob. */
export interface FetchRange {
  readonly offsetBytes: number
  readonly lengthBytes?: number
  readonly signal: AbortSignal
}

export interface BatchQuery {
  readonly signal: AbortSignal
  /**
   * Set if the blobs are directories. The source may then add the listings below them, parents first and up to
   * LISTINGS_BYTES_MAX, without the directories of these trees, which the caller has.
   */
  readonly bases?: readonly Digest[] | undefined
}

export interface BlobSource {
  /** For people, for bans and for scores: unique among the sources of a node. */
  readonly name: string
  readonly kind: 'peer' | 'mirror'
  /**
   * The bytes from `offsetBytes` on, `lengthBytes` of them or to the end, or undefined when the source does
   * not have the blob, or does not give these bytes now. Throws SourceError; the bytes given may be wrong,
   * but are never more than asked for.
   */
  fetch(ref: BlobRef, options: FetchRange): Promise<AsyncIterable<Uint8Array> | undefined>
  /** The chunk list of a blob; undefined when it has none. Throws SourceError. */
  chunkList?(
    digest: Digest,
    options: { readonly size?: number; readonly signal: AbortSignal },
  ): Promise<ChunkList | undefined>
  /**
   * Any number of blobs of at most SMALL_BLOB_BYTES_MAX bytes each, in any order; absent ones are left
   * out. The bytes have the right length, but may be wrong, and are valid until the next ones are asked for.
   */
  fetchMany?(
    refs: readonly BlobRef[],
    options: BatchQuery,
  ): AsyncIterable<{ readonly ref: BlobRef; readonly bytes: Uint8Array }>
  /** Only a source with a local index has this. An empty batch that comes at once would outrun slower sources. */
  lacksAll?(refs: readonly BlobRef[]): boolean
  /** The size of a blob, as the source says; undefined when it does not have it, or does not tell. */
  sizeOf?(digest: Digest, options: { readonly signal: AbortSignal }): Promise<number | undefined>
  /** Whether a firewall seems to drop the requests, so that the next source should be asked at once. Never rejects. */
  isBlocked?(): Promise<boolean>
  /** Reports that the source sent wrong bytes for the blob, so that it can check its copy. Never rejects. */
  complain?(digest: Digest): Promise<void>
  /** Which of `digests` it has, by position. */
  has?(digests: readonly Digest[], options: { readonly signal: AbortSignal }): Promise<boolean[]>
}

/**
 * Why a source did not deliver. `wrong`: it sent what cannot be the blob, and is banned; `stalled` and
 * `failed`: it backs off.
 */
export class SourceError extends Error {
  override readonly name = 'SourceError'
  readonly reason: 'wrong' | 'stalled' | 'failed'

  constructor(reason: SourceError['reason'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.reason = reason
  }
}

/** The source sends blobs, and no parts of them: it was asked for a range that ends before the blob does. */
export class OnlyWhole extends SourceError {
  constructor() {
    super('failed', 'sends all when asked for a part')
  }
}
