/** Encoding of the blob index's order of last use. A key is `l`, the time and the digest; its value is the size. */
import { digestFromBytes, type Digest } from '../wire/core/digest.ts'
import type { BlobRecord } from './blob-record.ts'

const PREFIX = 0x6c
const DIGEST_OFFSET = 9
const KEY_BYTES = DIGEST_OFFSET + 32

export const USE_ORDER_RANGE = { gt: Buffer.of(PREFIX), lt: Buffer.of(PREFIX + 1) }

export interface BlobUse extends Pick<BlobRecord, 'sizeBytes' | 'usedAtMs'> {
  readonly digest: Digest
}

/** Without a digest, the key follows those of all blobs with this time. Positive doubles sort like their bytes. */
export function lruIndexKey(usedAtMs: number, digest?: Digest): Uint8Array {
  const key = Buffer.allocUnsafe(KEY_BYTES)
  key[0] = PREFIX
  key.writeDoubleBE(usedAtMs, 1)
  if (digest === undefined) key.fill(0xff, DIGEST_OFFSET)
  else key.write(digest, DIGEST_OFFSET, 'hex')
  return key
}

export function encodeUse(digest: Digest, record: BlobRecord): [Uint8Array, Uint8Array] {
  const value = Buffer.allocUnsafe(8)
  value.writeDoubleBE(record.sizeBytes)
  return [lruIndexKey(record.usedAtMs, digest), value]
}

const doubleAt = ({ buffer, byteOffset }: Uint8Array, offset: number): number =>
  new DataView(buffer, byteOffset).getFloat64(offset)

export const decodeUse = ([key, value]: readonly [Uint8Array, Uint8Array]): BlobUse => ({
  digest: digestFromBytes(key.subarray(DIGEST_OFFSET)),
  usedAtMs: doubleAt(key, 1),
  sizeBytes: doubleAt(value, 0),
})
