/**
 * A one-pass reader for the common subset of dag-cbor: sorted keys, shortest heads, no links. Anything else falls back
 * to `@ipld/dag-cbor`.
 */
import { USE_SLOW_PATH, type BytesAsWords } from './cbor-writer.ts'

/** Maximum nesting depth of a value without a schema. */
const DEPTH_MAX = 32
const SHORT_BYTES_MAX = 64
/** Size of the cache of short strings; a power of two. */
const TEXTS_MAX = 4096

const [UNSIGNED, NEGATIVE, BYTES, TEXT, LIST, MAP] = [0, 1, 2, 3, 4, 5]
const [FALSE, TRUE, NULL, DOUBLE] = [0xf4, 0xf5, 0xf6, 0xfb]
/** Smallest value that needs 1, 2, 4 and 8 bytes in a CBOR header. */
const LEAST_BY_WIDTH = [24, 2 ** 8, 2 ** 16, 2 ** 32]

const NOTHING: Buffer = Buffer.alloc(0)
const NO_VIEW = new DataView(new ArrayBuffer(0))

export class CborReader {
  #buffer = NOTHING
  #view: DataView = NO_VIEW
  #at = 0
  /** Whether re-encoding the last value would give the same bytes. Coders that add or drop fields clear it. */
  isExact = true
  /** Cache of recently read short strings, indexed by a hash of their bytes. */
  readonly #texts: string[] = Array.from({ length: TEXTS_MAX }, () => '')

  get at(): number {
    return this.#at
  }

  /** Decodes all of `bytes` with `read`. Returns undefined if the caller must fall back to the slow path. */
  decode<T>(bytes: Uint8Array, read: (from: CborReader) => T): T | undefined {
    // Save the state, because `read` may call `decode` recursively.
    const buffer = this.#buffer
    const view = this.#view
    const at = this.#at
    this.#buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
    this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
    this.#at = 0
    // Only the outermost call resets the flag that says whether the input would re-encode to the same bytes.
    if (buffer === NOTHING) this.isExact = true
    try {
      const value = read(this)
      return this.#at === this.#buffer.byteLength ? value : undefined
    } catch {
      return undefined
    } finally {
      this.#buffer = buffer
      this.#view = view
      this.#at = at
    }
  }

  /** Reads the next value without a schema. */
  value(depth = 0): unknown {
    const first = this.#buffer[this.#at] ?? 0xff
    switch (first >> 5) {
      case UNSIGNED:
      case NEGATIVE:
        return this.number()
      case BYTES:
        return this.bytes()
      case TEXT:
        return this.text()
      case LIST:
        return this.#anyList(depth)
      case MAP:
        return this.#anyMap(depth)
      default:
        if (first === DOUBLE) return this.number()
        return this.takeNull() ? null : this.boolean()
    }
  }

  #anyList(depth: number): unknown[] {
    if (depth > DEPTH_MAX) throw USE_SLOW_PATH
    const count = this.list()
    const values: unknown[] = []
    for (let at = 0; at < count; at++) values.push(this.value(depth + 1))
    return values
  }

  #anyMap(depth: number): Record<string, unknown> {
    if (depth > DEPTH_MAX) throw USE_SLOW_PATH
    const count = this.map()
    const values: Record<string, unknown> = {}
    let start = -1
    for (let at = 0; at < count; at++) {
      start = this.sortedAfter(start)
      const name = this.text()
      if (name === '__proto__') throw USE_SLOW_PATH
      values[name] = this.value(depth + 1)
    }
    return values
  }

  /** Consumes the next value if it is null, and returns whether it was. */
  takeNull(): boolean {
    if (this.#buffer[this.#at] !== NULL) return false
    this.#at += 1
    return true
  }

  boolean(): boolean {
    const byte = this.#buffer[this.#at++]
    if (byte !== TRUE && byte !== FALSE) throw USE_SLOW_PATH
    return byte === TRUE
  }

  number(): number {
    const first = this.#buffer[this.#at]
    if (first === DOUBLE) {
      if (this.#at + 9 > this.#buffer.byteLength) throw USE_SLOW_PATH
      const value = this.#buffer.readDoubleBE(this.#at + 1)
      this.#at += 9
      if (!Number.isFinite(value) || Number.isInteger(value)) throw USE_SLOW_PATH
      return value
    }
    return (first ?? 0) >> 5 === NEGATIVE ? -1 - this.#head(NEGATIVE) : this.#head(UNSIGNED)
  }

  /** Reads a byte string as a copy, so that it does not keep the whole message alive. */
  bytes(): Uint8Array<ArrayBuffer> {
    const start = this.#take(BYTES)
    const { buffer, byteOffset } = this.#view
    return new Uint8Array(new Uint8Array(buffer, byteOffset + start, this.#at - start))
  }

  /** Reads a byte string of exactly `byteLength` bytes as hex. */
  hex(byteLength: number): string {
    const start = this.#take(BYTES)
    if (this.#at - start !== byteLength) throw USE_SLOW_PATH
    return this.#buffer.toString('hex', start, this.#at)
  }

  text(): string {
    const start = this.#take(TEXT)
    const end = this.#at
    return end - start <= SHORT_BYTES_MAX ? this.#shortText(start, end) : this.#anyText(start, end)
  }

  /** Decodes a short string through the cache. Most names recur, and a lookup is faster than an allocation. */
  #shortText(start: number, end: number): string {
    const buffer = this.#buffer
    // Hash only the last bytes, where IDs differ.
    let hash = end - start
    for (let at = Math.max(start, end - 6); at < end; at++)
      hash = (Math.imul(hash, 31) + (buffer[at] ?? 0)) | 0
    const place = (hash ^ (hash >>> 12)) & (TEXTS_MAX - 1)
    const known = this.#texts[place] ?? ''
    if (known.length === end - start) {
      let at = start
      while (at < end && buffer[at] === known.charCodeAt(at - start)) at++
      if (at === end) return known
    }
    const text = this.#anyText(start, end)
    // Cache only ASCII strings, which have one byte per character.
    if (text.length === end - start) this.#texts[place] = text
    return text
  }

  #anyText(start: number, end: number): string {
    const text = this.#buffer.toString('utf8', start, end)
    // U+FFFD may indicate invalid UTF-8, so let the slow path decide.
    if (text.includes('\u{fffd}')) throw USE_SLOW_PATH
    return text
  }

  /** Reads a list header and returns the number of elements, each of which needs at least one byte. */
  list(): number {
    const count = this.#head(LIST)
    if (count > this.#buffer.byteLength - this.#at) throw USE_SLOW_PATH
    return count
  }

  /** Reads a map header and returns the number of entries. */
  map(): number {
    const count = this.#head(MAP)
    if (2 * count > this.#buffer.byteLength - this.#at) throw USE_SLOW_PATH
    return count
  }

  /** Consumes the given bytes, such as an encoded key, if they come next. Returns whether they did. */
  takeWords({ byteLength, words }: BytesAsWords): boolean {
    const start = this.#at
    if (start + byteLength > this.#buffer.length) return false
    let at = 0
    for (; at + 4 <= byteLength; at += 4)
      if (this.#view.getInt32(start + at, true) !== words[at >> 2]) return false
    for (; at < byteLength; at++)
      if (this.#buffer[start + at] !== (((words[at >> 2] ?? 0) >> (8 * (at & 3))) & 0xff))
        return false
    this.#at += byteLength
    return true
  }

  /** Copies what was read from `start` on. */
  copyTo(copy: BytesAsWords, start: number): void {
    copy.byteLength = this.#at - start
    let at = start
    let count = 0
    for (; at + 4 <= this.#at; at += 4) copy.words[count++] = this.#view.getInt32(at, true)
    let last = 0
    for (let shift = 0; at < this.#at; shift += 8) last |= (this.#buffer[at++] ?? 0) << shift
    copy.words[count] = last
  }

  /** Checks that the next key sorts after the key at offset `before` (-1 for none), and returns its offset. */
  sortedAfter(before: number): number {
    const start = this.#at
    if (before === -1) return start
    const buffer = this.#buffer
    this.#at = before
    this.#take(TEXT)
    const byteLength = this.#at - before
    this.#at = start
    // Canonical order is by length and then by bytes, which equals the byte order of the encoded keys.
    let at = 0
    while (at < byteLength && buffer[start + at] === buffer[before + at]) at++
    if (at === byteLength || (buffer[start + at] ?? 0) < (buffer[before + at] ?? 0))
      throw USE_SLOW_PATH
    return start
  }

  /** Peeks at the value of `key` in the next map. */
  fieldAhead(key: BytesAsWords): unknown {
    const start = this.#at
    for (let left = this.map(); left > 0; left--) {
      if (this.takeWords(key)) {
        const value = this.value()
        this.#at = start
        return value
      }
      this.#take(TEXT)
      this.value()
    }
    throw USE_SLOW_PATH
  }

  /** Consumes the next text or byte string, and returns the offset of its content. */
  #take(major: number): number {
    const byteLength = this.#head(major)
    const start = this.#at
    if (start + byteLength > this.#buffer.length) throw USE_SLOW_PATH
    this.#at += byteLength
    return start
  }

  /** Reads a head, which must have this major type and the shortest encoding, and returns its argument. */
  #head(major: number): number {
    const first = this.#buffer[this.#at++] ?? 0xff
    if (first >> 5 !== major) throw USE_SLOW_PATH
    const short = first & 31
    if (short < 24) return short
    const width = 1 << (short - 24)
    if (short > 27 || this.#at + width > this.#buffer.byteLength) throw USE_SLOW_PATH
    let value = 0
    for (let left = width; left > 0; left--) value = value * 256 + (this.#buffer[this.#at++] ?? 0)
    const isShortest = value >= (LEAST_BY_WIDTH[short - 24] ?? 0)
    if (!isShortest || !Number.isSafeInteger(value)) throw USE_SLOW_PATH
    return value
  }
}
