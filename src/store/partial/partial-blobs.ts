/**
 * Interfaces of partial blobs, which are assembled from chunks across sources and restarts. A blob enters the store
 * only once its full sha256 is verified.
 */
import type { ChunkList } from '../../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { BulkConnection } from '../bulk/bulk-connection.ts'
import type { ChunkDownloadProgress, BulkDownloadOutcome } from '../bulk/messages.ts'

export interface PartialBlobs extends AsyncDisposable {
  /**
   * Opens or resumes a partial blob. Instances are shared per digest and reference-counted; an open one keeps its list.
   * Throws MESH0502 if `list` is for another blob, and MESH0503.
   */
  open(ref: BlobRef, list: ChunkList): Promise<PartialBlob>
  /** Returns an open partial blob, to serve its chunks. The caller must not dispose it. */
  find(digest: Digest): PartialBlob | undefined
  /** Evicts inactive partial blobs down to the limits, and those that were not used for this time. */
  trim(unusedMs?: number): Promise<void>
  /** Returns totals for all partial blobs, open or inactive. */
  stats(): { readonly count: number; readonly bytes: number }
}

export interface PartialBlob extends AsyncDisposable {
  readonly ref: BlobRef
  readonly list: ChunkList
  has(chunk: number): boolean
  readonly missingCount: number
  /** Returns a copy of the bitmap of present chunks, least significant bit first. */
  bitmap(): Uint8Array
  /**
   * Verifies a chunk and writes it at every offset where it occurs; returns false on a mismatch. `bytes` must not
   * change during the call. Throws MESH0503 on a full disk, keeping earlier chunks.
   */
  write(chunk: number, bytes: Uint8Array): Promise<boolean>
  /** Has the bulk thread fetch, verify and write adjacent chunks. Throws MESH0503 for a full disk. */
  receive(
    from: Pick<BulkConnection, 'fetchChunks'>,
    options: ReceiveChunksOptions,
  ): Promise<BulkDownloadOutcome>
  /** The path of the file, if all chunks of the range are in it. */
  pathFor(offsetBytes: number, lengthBytes: number): string | undefined
  /** Reads a range. Returns undefined if any of its chunks is missing, or the file is closed. */
  read(offsetBytes: number, lengthBytes: number): Promise<Uint8Array | undefined>
  /** Copies missing chunks from stored blobs. Returns the number of bytes copied. */
  fillFromLocal(): Promise<number>
  /** Verifies the complete blob and moves it into the store. A mismatch means a forged list: the data is discarded and MESH0502 thrown. */
  finish(): Promise<void>
  /** Calls the listener as each chunk becomes readable. */
  onChunk(listener: (chunk: number) => void): Disposable
}

export interface ReceiveChunksOptions {
  readonly first: number
  readonly count: number
  readonly signal: AbortSignal
  /** Reports download progress; called before the `onChunk` listeners. */
  readonly onProgress: (progress: ChunkDownloadProgress) => void
}
