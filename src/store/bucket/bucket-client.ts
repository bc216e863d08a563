/**
 * The operations that mesh needs of a bucket. It needs no conditional writes, which servers implement differently; but a
 * listing must show every write and deletion that ended before it began.
 *
 * All methods throw MESH0510 (unavailable), MESH0511 (refused) and MESH0512 (full).
 */

export interface ObjectRange {
  readonly key: string
  readonly offsetBytes: number
  /** Length of the range; at least 1. */
  readonly lengthBytes: number
}

export interface ListedObject {
  readonly key: string
  readonly sizeBytes: number
}

export interface BucketClient {
  /** `s3://NAME/PREFIX`, for display. */
  readonly url: string
  readonly requestCount: number
  /** Lists all objects in key order. */
  list(signal: AbortSignal): AsyncIterable<ListedObject>
  /** Writes an object atomically. */
  put(key: string, buffers: readonly Uint8Array[], signal: AbortSignal): Promise<void>
  /** Returns undefined for a missing object. The bytes are unverified, and end early if the object is too short. */
  read(range: ObjectRange, signal: AbortSignal): Promise<AsyncIterable<Uint8Array> | undefined>
  delete(key: string, signal: AbortSignal): Promise<void>
  /** Returns a URL that allows reading exactly this range without credentials, for a few minutes. */
  presign(range: ObjectRange): Promise<string>
}

export const rangeHeader = ({ offsetBytes, lengthBytes }: Omit<ObjectRange, 'key'>): string =>
  `bytes=${offsetBytes}-${offsetBytes + lengthBytes - 1}`
