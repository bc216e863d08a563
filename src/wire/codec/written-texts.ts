/**
 * Caches the strings recently encoded at one position of a schema. Request ids, node names, systems and kinds repeat
 * from record to record, and are not validated or encoded again.
 */
import type { CborWriter, Words } from './cbor-writer.ts'

/** Texts that are remembered; a power of two. A text replaces the one that has its slot. */
const SLOTS = 8
/** Longer texts are not remembered. */
const CHARS_MAX = 64

interface Written extends Words {
  text: string
}

export class WrittenTexts {
  readonly #slots: (Written | undefined)[] = Array.from({ length: SLOTS })

  /** Writes the value as it was written before; false if it is not remembered. */
  repeat(to: CborWriter, value: unknown): boolean {
    if (!isShortText(value)) return false
    const written = this.#slots[slotOf(value)]
    if (written === undefined || written.text !== value) return false
    to.words(written)
    return true
  }

  /** The value has passed its checks, and is all that was written from `start` on. */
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
