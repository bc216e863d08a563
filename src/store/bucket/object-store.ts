/**
 * The operations that mesh needs of a bucket. It needs no conditional writes, which servers implement differently; but a
 * listing must show every write and deletion that ended before it began.
 *
 * All methods throw MESH0510 (unavailable), MESH0511 (refused) and MESH0512 (full).
 */

export interface ObjectRange {
  readonly key: string
  readonly offsetBytes: number
  /** At least 1. */
  readonly lengthBytes: number
}

export interface ListedObject {
  readonly key: string
  readonly sizeBytes: number
}

export interface ObjectStore {
  /** `s3://NAME/PREFIX`, for people. */
  readonly url: string
  /** Requests since the start. */
  readonly requestCount: number
  /** All objects, in the order of their keys. */
  list(signal: AbortSignal): AsyncIterable<ListedObject>
  /** The object appears complete or not at all. */
  put(key: string, parts: readonly Uint8Array[], signal: AbortSignal): Promise<void>
  /** Undefined for an absent object. The bytes may be wrong, and fewer if the object is shorter. */
  read(range: ObjectRange, signal: AbortSignal): Promise<AsyncIterable<Uint8Array> | undefined>
  delete(key: string, signal: AbortSignal): Promise<void>
  /** A URL that reads exactly this range without credentials, for some minutes. */
  presign(range: ObjectRange): Promise<string>
}

export const rangeHeader = ({ offsetBytes, lengthBytes }: Omit<ObjectRange, 'key'>): string =>
  `bytes=${offsetBytes}-${offsetBytes + lengthBytes - 1}`
