/** Counts the journal records that a replay reads, and determines whether any are missing. Pure. */
import { crc32 } from 'node:zlib'
import type { HighWaterMark } from './mark.ts'

export class JournalLossDetector {
  /** Last sequence number, record count, and CRC-32 of all record values. */
  last = 0
  count = 0
  crc = 0
  /** The first missing sequence number. */
  #firstGap: number | undefined
  #isAltered = false
  readonly #mark: HighWaterMark | undefined

  /** `mark` is the journal's last saved length and checksum. Without it, a loss is only found if LevelDB reports it. */
  constructor(mark?: HighWaterMark) {
    this.#mark = mark
  }

  add(sequence: number, value: Uint8Array): void {
    if (sequence !== this.last + 1) this.#firstGap ??= this.last + 1
    this.last = sequence
    this.count += 1
    this.crc = crc32(value, this.crc)
    if (this.count === this.#mark?.count) this.#isAltered = this.crc !== this.#mark.crc
  }

  /** Returns the detected loss, or undefined if the journal is complete. Call after the last record. */
  judge({ isReported }: { readonly isReported: boolean }): JournalLoss | undefined {
    const mark = this.#mark
    // A journal without a high-water mark is from an older version, whose failed writes left harmless sequence gaps.
    if (mark === undefined && !isReported) return undefined
    const innocent = mark === undefined ? 0 : mark.last - mark.count
    const missing = Math.max(this.last, mark?.last ?? 0) - innocent - this.count
    if (missing > 0) return { missing, from: this.#firstGap ?? this.last + 1 }
    return this.#isAltered || mark === undefined ? { missing: 0, from: undefined } : undefined
  }
}

export interface JournalLoss {
  /** Number of missing records; 0 if unknown, or if records were altered instead. */
  readonly missing: number
  /** Sequence number of the first missing record. */
  readonly from: number | undefined
}
