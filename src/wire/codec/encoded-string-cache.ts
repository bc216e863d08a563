/**
 * Caches the strings recently encoded at one position of a schema. Request ids, node names, systems and kinds repeat
 * from record to record, and are not validated or encoded again.
 */
import type { CborWriter, BytesAsWords } from './cbor-writer.ts'

/** Size of the direct-mapped cache; a power of two. */
const SLOTS = 8
/** Maximum length of a cached string. */
const CHARS_MAX = 64

interface Written extends BytesAsWords {
  text: string
}

export class EncodedStringCache {
  readonly #slots: (Written | undefined)[] = Array.from({ length: SLOTS })

  /** Writes the cached encoding of `value`. Returns false on a cache miss. */
  repeat(to: CborWriter, value: unknown): boolean {
    if (!isShortText(value)) return false
    const written = this.#slots[slotOf(value)]
    if (written === undefined || written.text !== value) return false
    to.words(written)
    return true
  }

  /** Caches a validated value, whose encoding was just written from offset `start`. */
  keep(to: CborWriter, value: unknown, start: number): void {
    if (!isShortText(value)) return
    const written = (this.#slots[slotOf(value)] ??= { text: value, byteLength: 0, words: [] })
    written.text = value
    to.copyTo(written, start)
  }
}

const isShortText = (value: unknown): value is string =>
  typeof value === 'string' && value.length > 0 && value.length <= CHARS_MAX

const slotOf = (text: string): number =>
  (text.length + text.charCodeAt(text.length - 1)) & (SLOTS - 1)
