/** Encoding of the blob index's records and totals. */
import { diskBytesOf } from '../base/blocks.ts'
import type { StoreStats } from './blob-store.ts'

export interface BlobRecord {
  readonly sizeBytes: number
  readonly usedAtMs: number
  /** Whether the file and its directory entry have been synced to disk. */
  readonly isSynced: boolean
  /** When the bytes of the blob last matched its digest, on the clock of `usedAtMs`; 0 if that is unknown. */
  readonly checkedAtMs: number
}

export interface BlobTotals extends StoreStats {
  /** The size in whole blocks. NaN if a version that does not count it wrote last. */
  readonly diskBytes: number
}

/** Returns the totals after replacing the record `before` with `after`. */
export function adjustStats(
  stats: BlobTotals,
  before: BlobRecord | undefined,
  after: BlobRecord | undefined,
): BlobTotals {
  return {
    count: stats.count + (after === undefined ? 0 : 1) - (before === undefined ? 0 : 1),
    bytes: stats.bytes + (after?.sizeBytes ?? 0) - (before?.sizeBytes ?? 0),
    diskBytes:
      stats.diskBytes + diskBytesOf(after?.sizeBytes ?? 0) - diskBytesOf(before?.sizeBytes ?? 0),
  }
}

const RECORD_BYTES = 25
/** The length of the records that older versions have written. */
const OLD_RECORD_BYTES = 17

export function encodeRecord(record: BlobRecord): Uint8Array {
  const bytes = Buffer.allocUnsafe(RECORD_BYTES)
  bytes.writeDoubleBE(record.sizeBytes, 0)
  bytes.writeDoubleBE(record.usedAtMs, 8)
  bytes[16] = record.isSynced ? 1 : 0
  bytes.writeDoubleBE(record.checkedAtMs, OLD_RECORD_BYTES)
  return bytes
}

export function decodeRecord(value: Uint8Array): BlobRecord {
  const bytes = Buffer.from(value.buffer, value.byteOffset, value.byteLength)
  return {
    sizeBytes: bytes.readDoubleBE(0),
    usedAtMs: bytes.readDoubleBE(8),
    isSynced: bytes[16] === 1,
    checkedAtMs: bytes.byteLength < RECORD_BYTES ? 0 : bytes.readDoubleBE(OLD_RECORD_BYTES),
  }
}

export interface IndexTotals {
  readonly stats: BlobTotals
  readonly lastUseMs: number
  /** Whether the order of last use is complete. Versions that do not maintain it drop this flag with their first write. */
  readonly isOrdered: boolean
}

const TOTALS_BYTES = 33

export function encodeTotals({ stats, lastUseMs, isOrdered }: IndexTotals): Uint8Array {
  const bytes = Buffer.allocUnsafe(TOTALS_BYTES)
  bytes.writeDoubleBE(stats.count, 0)
  bytes.writeDoubleBE(stats.bytes, 8)
  bytes.writeDoubleBE(lastUseMs, 16)
  bytes[24] = isOrdered ? 1 : 0
  bytes.writeDoubleBE(stats.diskBytes, 25)
  return bytes
}

export function decodeTotals(value: Uint8Array | undefined): IndexTotals {
  if (value === undefined)
    return { stats: { count: 0, bytes: 0, diskBytes: 0 }, lastUseMs: 0, isOrdered: true }
  const bytes = Buffer.from(value.buffer, value.byteOffset, value.byteLength)
  return {
    stats: {
      count: bytes.readDoubleBE(0),
      bytes: bytes.readDoubleBE(8),
      diskBytes: bytes.byteLength < TOTALS_BYTES ? NaN : bytes.readDoubleBE(25),
    },
    lastUseMs: bytes.readDoubleBE(16),
    isOrdered: bytes[24] === 1,
  }
}
