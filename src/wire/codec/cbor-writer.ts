/**
 * A one-pass dag-cbor writer for plain values. It gives the same bytes as `@ipld/dag-cbor`, which tokenizes the whole
 * value first. Most messages between nodes and most journal records are written here.
 */

const FIRST_BYTES = 64 * 1024
/** A buffer that grew beyond this size is freed after use. */
const KEPT_BYTES_MAX = 1024 * 1024
/** Limits of the cache of sorted key lists. Large maps, whose keys are data, are not cached. */
const SHAPES_MAX = 2_000
const SHAPE_KEYS_MAX = 40
const SHAPE_CHARS_MAX = 600
/** Up to this length a text is written char by char, since most are ASCII. */
const SHORT_CHARS_MAX = 80

const DIGEST_BYTES = 32
/** The value of each hex digit by its code; -1 for other letters. */
const NIBBLES = Int8Array.from({ length: 128 }, (_, code) =>
  '0123456789abcdef'.indexOf(String.fromCharCode(code)),
)

const UNSIGNED = 0
const NEGATIVE = 1
const BYTES = 2
const TEXT = 3
const LIST = 4
const MAP = 5

/** Thrown when the fast path cannot handle a value or encoding. The caller then falls back to dag-cbor and zod. */
export const USE_SLOW_PATH = new Error('left to the plain way')

/** A short byte string as little-endian 32-bit words, for fast copying and comparing. The padding is arbitrary. */
export interface BytesAsWords {
  byteLength: number
  readonly words: number[]
}

/** Returns the encoded form of a field name. */
export function encodeMapKey(name: string): BytesAsWords {
  const key: BytesAsWords = { byteLength: 0, words: [] }
  keyWriter.made(() => {
    keyWriter.text(name)
    keyWriter.copyTo(key, 0)
  })
  return key
}

/** An object's keys in insertion order, and in dag-cbor's order. */
interface Shape {
  readonly names: readonly string[]
  readonly sorted: readonly string[]
}

export class CborWriter {
  #buffer = Buffer.allocUnsafeSlow(FIRST_BYTES)
  #view = new DataView(this.#buffer.buffer)
  #at = 0
  readonly #shapes = new Map<string, Shape>()
  /** The most recent key list for each number of keys, which can be matched without building a cache key. */
  readonly #lastShapes = new Map<number, Shape>()

  get at(): number {
    return this.#at
  }

  /** Encodes a value. Returns undefined for class instances, links, bigints and numbers with special encodings. */
  encode(value: unknown): Uint8Array<ArrayBuffer> | undefined {
    return this.made(() => this.value(value))
  }

  /** Runs `write` and returns a copy of its bytes, or undefined if it throws USE_SLOW_PATH. */
  made(write: () => void, copy = ownCopy): Uint8Array<ArrayBuffer> | undefined {
    // Start at the current offset, because calls may be nested.
    const start = this.#at
    try {
      write()
      return copy(new Uint8Array(this.#view.buffer, start, this.#at - start))
    } catch (error) {
      if (error !== USE_SLOW_PATH) throw error
      return undefined
    } finally {
      this.#at = start
      if (start === 0 && this.#buffer.byteLength > KEPT_BYTES_MAX)
        this.#use(Buffer.allocUnsafeSlow(FIRST_BYTES))
    }
  }

  /** Encodes several values into one shared allocation; undefined if `write` throws USE_SLOW_PATH. */
  madeEach<T>(values: readonly T[], write: (value: T) => void): Uint8Array[] | undefined {
    const start = this.#at
    const ends: number[] = []
    const all = this.made(() => {
      for (const value of values) {
        write(value)
        ends.push(this.#at - start)
      }
    })
    return all && ends.map((end, at) => all.subarray(at === 0 ? 0 : ends[at - 1], end))
  }

  /** Ensures capacity for `count` more bytes. */
  #reserve(count: number): void {
    if (this.#at + count > this.#buffer.length) this.#grow(count)
  }

  #grow(count: number): void {
    const larger = Buffer.allocUnsafeSlow(Math.max(2 * this.#buffer.byteLength, this.#at + count))
    this.#buffer.copy(larger, 0, 0, this.#at)
    this.#use(larger)
  }

  #use(buffer: Buffer<ArrayBuffer>): void {
    this.#buffer = buffer
    this.#view = new DataView(buffer.buffer)
  }

  value(value: unknown): void {
    switch (typeof value) {
      case 'string':
        return this.text(value)
      case 'number':
        return this.number(value)
      case 'boolean':
        return this.boolean(value)
      case 'object':
        if (value === null) return this.#byte(0xf6)
        if (value instanceof Uint8Array) return this.#bytes(value)
        if (Array.isArray(value)) return this.#list(value)
        if (isRecord(value)) return this.#record(value)
        throw USE_SLOW_PATH
      case 'bigint':
      case 'function':
      case 'symbol':
      case 'undefined':
        throw USE_SLOW_PATH
    }
  }

  boolean(value: boolean): void {
    this.#byte(value ? 0xf5 : 0xf4)
  }

  #byte(value: number): void {
    this.#reserve(1)
    this.#buffer[this.#at++] = value
  }

  /** Writes a CBOR header (major type and argument) in the fewest bytes. */
  #head(major: number, argument: number): void {
    this.#reserve(9)
    const type = major << 5
    if (argument < 24) this.#buffer[this.#at++] = type | argument
    else if (argument < 0x100) {
      this.#buffer[this.#at++] = type | 24
      this.#buffer[this.#at++] = argument
    } else if (argument < 0x1_0000) {
      this.#buffer[this.#at++] = type | 25
      this.#buffer[this.#at++] = argument >>> 8
      this.#buffer[this.#at++] = argument
    } else if (argument < 0x1_0000_0000) {
      this.#buffer[this.#at++] = type | 26
      this.#word(argument)
    } else {
      this.#buffer[this.#at++] = type | 27
      this.#word(Math.floor(argument / 0x1_0000_0000))
      this.#word(argument)
    }
  }

  /** Writes the low 32 bits of `value`. The caller has reserved the space. */
  #word(value: number): void {
    this.#view.setUint32(this.#at, value >>> 0)
    this.#at += 4
  }

  number(value: number): void {
    if (Number.isSafeInteger(value)) {
      if (value >= 0) this.#head(UNSIGNED, value)
      else this.#head(NEGATIVE, -1 - value)
      return
    }
    // Leave non-finite numbers and unsafe integers to the slow path.
    if (!Number.isFinite(value) || Number.isInteger(value)) throw USE_SLOW_PATH
    this.#reserve(9)
    this.#buffer[this.#at++] = 0xfb
    this.#at = this.#buffer.writeDoubleBE(value, this.#at)
  }

  #bytes(value: Uint8Array): void {
    this.#head(BYTES, value.byteLength)
    this.#raw(value)
  }

  /** Writes a digest as bytes. Throws USE_SLOW_PATH for anything but 64 lower-case hex digits. */
  digest(digits: unknown): void {
    if (typeof digits !== 'string' || digits.length !== 2 * DIGEST_BYTES) throw USE_SLOW_PATH
    this.#head(BYTES, DIGEST_BYTES)
    this.#reserve(DIGEST_BYTES)
    const buffer = this.#buffer
    const start = this.#at
    for (let at = 0; at < DIGEST_BYTES; at++) {
      const high = NIBBLES[digits.charCodeAt(2 * at)] ?? -1
      const low = NIBBLES[digits.charCodeAt(2 * at + 1)] ?? -1
      if ((high | low) < 0) throw USE_SLOW_PATH
      buffer[start + at] = (high << 4) | low
    }
    this.#at += DIGEST_BYTES
  }

  #raw(bytes: Uint8Array): void {
    this.#reserve(bytes.byteLength)
    this.#buffer.set(bytes, this.#at)
    this.#at += bytes.byteLength
  }

  text(value: string): void {
    const start = this.#at
    if (value.length <= SHORT_CHARS_MAX) {
      this.#head(TEXT, value.length)
      this.#reserve(value.length)
      const buffer = this.#buffer
      const at = this.#at
      let all = 0
      for (let index = 0; index < value.length; index++) {
        const code = value.charCodeAt(index)
        all |= code
        buffer[at + index] = code
      }
      this.#at += value.length
      if (all <= 0x7f) return
      this.#at = start
    }
    const byteLength = Buffer.byteLength(value)
    this.#head(TEXT, byteLength)
    this.#reserve(byteLength)
    this.#at += this.#buffer.write(value, this.#at)
  }

  list(count: number): void {
    this.#head(LIST, count)
  }

  /** Writes a map header. The entries must follow in `compareKeys` order. */
  map(count: number): void {
    this.#head(MAP, count)
  }

  /** Writes already encoded bytes, such as a key. */
  words({ byteLength, words }: BytesAsWords): void {
    this.#reserve(byteLength + 3)
    const view = this.#view
    const start = this.#at
    for (let at = 0; at < byteLength; at += 4) view.setInt32(start + at, words[at >> 2] ?? 0, true)
    this.#at += byteLength
  }

  /** Copies what was written from `start` on. */
  copyTo(copy: BytesAsWords, start: number): void {
    this.#reserve(3)
    copy.byteLength = this.#at - start
    for (let at = 0; at < copy.byteLength; at += 4)
      copy.words[at >> 2] = this.#view.getInt32(start + at, true)
  }

  #list(values: readonly unknown[]): void {
    this.list(values.length)
    for (const value of values) this.value(value)
  }

  #record(value: Readonly<Record<string, unknown>>): void {
    const names = this.sorted(Object.keys(value))
    this.map(names.length)
    for (const name of names) {
      this.text(name)
      this.value(value[name])
    }
  }

  sorted(names: readonly string[]): readonly string[] {
    if (names.length <= 1) return names
    const last = this.#lastShapes.get(names.length)
    if (last?.names.every((name, at) => name === names[at]) === true) return last.sorted
    const key = names.length > SHAPE_KEYS_MAX ? '' : names.join('\0')
    if (key === '' || key.length > SHAPE_CHARS_MAX) return names.toSorted(compareKeys)
    let shape = this.#shapes.get(key)
    if (shape === undefined) {
      shape = { names, sorted: names.toSorted(compareKeys) }
      if (this.#shapes.size >= SHAPES_MAX) this.#shapes.clear()
      this.#shapes.set(key, shape)
    }
    this.#lastShapes.set(names.length, shape)
    return shape.sorted
  }
}

const ownCopy = (bytes: Uint8Array): Uint8Array<ArrayBuffer> => new Uint8Array(bytes)

const keyWriter = new CborWriter()

/** Compares keys in dag-cbor's order: by length, then by bytes. */
export function compareKeys(a: string, b: string): number {
  const difference = Buffer.byteLength(a) - Buffer.byteLength(b)
  return difference || Buffer.compare(Buffer.from(a), Buffer.from(b))
}

/** Returns true for an object literal, or an object without a prototype. */
export function isRecord(value: object): value is Readonly<Record<string, unknown>> {
  const prototype: unknown = Object.getPrototypeOf(value)
  return prototype === Object.prototype || prototype === null
}
