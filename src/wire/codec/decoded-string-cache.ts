/**
 * Caches the last string decoded at one position of a schema. The entries of a message mostly repeat the same node,
 * system and userland: equal bytes are not decoded or validated again, and share one string.
 */
import type { CborReader } from './cbor-reader.ts'
import type { BytesAsWords } from './cbor-writer.ts'

/** Maximum encoded size of a cached string. */
const BYTES_MAX = 68

export class DecodedStringCache implements BytesAsWords {
  /** The cached string; undefined until one has been read. */
  text: unknown
  byteLength = 0
  readonly words: number[] = []

  /** Consumes the next value if it equals `text`, and returns whether it did. */
  isRepeated(from: CborReader): boolean {
    return this.text !== undefined && from.takeWords(this)
  }

  /** Caches a validated value, whose encoding was just read from offset `start`. */
  keep(from: CborReader, value: unknown, start: number): void {
    if (typeof value !== 'string' || from.at - start > BYTES_MAX) return
    this.text = value
    from.copyTo(this, start)
  }
}
