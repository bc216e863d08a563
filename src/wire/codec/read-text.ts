/**
 * Caches the last string decoded at one position of a schema. The entries of a message mostly repeat the same node,
 * system and userland: equal bytes are not decoded or validated again, and share one string.
 */
import type { CborReader } from './cbor-reader.ts'
import type { Words } from './cbor-writer.ts'

/** Longer texts are not remembered. */
const BYTES_MAX = 68

export class ReadText implements Words {
  /** Undefined until a text was read. */
  text: unknown
  byteLength = 0
  readonly words: number[] = []

  /** Whether the next value is `text` again, which is taken then. */
  isRepeated(from: CborReader): boolean {
    return this.text !== undefined && from.takeWords(this)
  }

  /** The value has passed its checks, and is all that was read from `start` on. */
  keep(from: CborReader, value: unknown, start: number): void {
    if (typeof value !== 'string' || from.at - start > BYTES_MAX) return
    this.text = value
    from.copyTo(this, start)
  }
}
