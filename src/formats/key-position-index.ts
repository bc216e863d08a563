/**
 * Indexes the positions of keys and values in TOML or JSON text, without building values.
 *
 * It runs before the real parser, to reject overly deep or large input cheaply. It stops at a syntax error and leaves
 * the report to the parser. Deeply nested values are rescanned on demand.
 */
import { TomlSyntaxError, parseTomlValue } from './toml-value.ts'

/** A 1-based line and column. */
export interface Position {
  readonly line: number
  readonly column: number
}

export type Path = readonly PropertyKey[]

export interface KeyPositionIndexOptions {
  readonly format: 'toml' | 'json'
  /** The scan stops when these top-level tables have more than `max` keys together. */
  readonly limit?: { readonly tables: readonly string[]; readonly max: number }
}

/** Maximum nesting depth of tables and lists. */
export const DEPTH_MAX = 200
/** Depth to which keys of inline tables are indexed eagerly, as `limit` requires. */
const RECORDED_DEPTH = 2

/** A key of a table, or an element of a list. Offsets are -1 where the text has none. */
class Place {
  readonly keyAt: number
  readonly depth: number
  valueAt = -1
  below: Map<string, Place> | undefined
  /** The last table of a `[[list]]`. */
  last: Place | undefined
  isCounted = false

  constructor(keyAt: number, depth: number) {
    this.keyAt = keyAt
    this.depth = depth
  }
}

const [TAB, NEWLINE, RETURN, SPACE] = [0x09, 0x0a, 0x0d, 0x20]
const [QUOTE, HASH, APOSTROPHE, COMMA, DOT, COLON] = [0x22, 0x23, 0x27, 0x2c, 0x2e, 0x3a]
const [EQUALS, OPEN_LIST, BACKSLASH, CLOSE_LIST] = [0x3d, 0x5b, 0x5c, 0x5d]
const [OPEN_TABLE, CLOSE_TABLE, BYTE_ORDER_MARK] = [0x7b, 0x7d, 0xfeff]
const BARE_KEY = /[\w-]+/y
/** A number, a date or a boolean. */
const BARE_VALUE = /[^,\]}#\n]+/y

export class KeyPositionIndex {
  /** The first limit violation, at which the scan stopped. */
  excess: { readonly of: 'depth' | 'keys'; readonly position: Position } | undefined
  readonly #text: string
  readonly #options: KeyPositionIndexOptions
  readonly #top = new Place(-1, 0)
  #at = 0
  #count = 0
  /** Offsets of line starts, computed lazily. */
  readonly #lineStarts = [0]

  constructor(text: string, options: KeyPositionIndexOptions) {
    this.#text = text
    this.#options = options
    if (text.charCodeAt(0) === BYTE_ORDER_MARK) this.#at = 1
    if (options.format === 'toml') this.#statements()
    else this.#value(this.#top, 0, RECORDED_DEPTH)
  }

  /** Returns the position of a path's key or value, falling back to the other one, then to the nearest ancestor. */
  find(side: 'key' | 'value', path: Path): Position | undefined {
    const { keyAt, valueAt } = this.#nearest(path)
    const at = (side === 'key' && keyAt !== -1) || valueAt === -1 ? keyAt : valueAt
    return at === -1 ? undefined : this.positionOf(at)
  }

  findValue(path: Path): Position | undefined {
    const { depth, valueAt } = this.#nearest(path)
    return depth === path.length && valueAt !== -1 ? this.positionOf(valueAt) : undefined
  }

  positionOf(offset: number): Position {
    const starts = this.#lineStarts
    for (let last = starts.at(-1) ?? 0; last <= offset; starts.push(last))
      last = this.#text.indexOf('\n', last) + 1 || Number.POSITIVE_INFINITY
    let [low, high] = [0, starts.length - 1]
    while (high - low > 1) {
      const middle = (low + high) >>> 1
      if ((starts[middle] ?? 0) <= offset) low = middle
      else high = middle
    }
    return { line: low + 1, column: offset - (starts[low] ?? 0) + 1 }
  }

  #nearest(path: Path): Place {
    let place = this.#top
    for (const segment of path) {
      if (place.below === undefined && place.valueAt !== -1) {
        this.#at = place.valueAt
        this.#value(place, place.depth, place.depth + 1, true)
      }
      const next = place.below?.get(String(segment))
      if (next === undefined) break
      place = next
    }
    return place
  }

  // Scans the top-level TOML statements. Its helpers return false or undefined to stop the scan.

  #statements(): void {
    let table: Place | undefined = this.#top
    while (table !== undefined && !Number.isNaN(this.#peek()))
      if (this.#peek() === OPEN_LIST) table = this.#header()
      else if (!this.#pair(table, table.depth, RECORDED_DEPTH)) return
  }

  /** Scans `[table]` or `[[list]]`, and returns the table for the following keys. */
  #header(): Place | undefined {
    const isList = this.#text.charCodeAt(this.#at + 1) === OPEN_LIST
    this.#at += isList ? 2 : 1
    let place: Place | undefined = this.#top
    this.#peek()
    const start = this.#at
    let keyAt: number
    do {
      this.#peek()
      keyAt = this.#at
      const name = this.#key()
      if (name === undefined) return undefined
      place = this.#add(place.last ?? place, name, keyAt)
      if (place === undefined || !this.#fits(place.depth, start)) return undefined
    } while (this.#take(DOT))
    if (!this.#take(CLOSE_LIST) || (isList && !this.#take(CLOSE_LIST))) return undefined
    if (isList) place = place.last = this.#add(place, String(place.below?.size ?? 0), keyAt)
    return place
  }

  /** Scans `key = value`, recording it in `table` if that is given. */
  #pair(table: Place | undefined, depth: number, recordedDepth: number): boolean {
    let place = table
    let below = depth
    const start = this.#at
    do {
      this.#peek()
      const keyAt = this.#at
      const name = this.#key()
      if (name === undefined || !this.#fits((below += 1), start)) return false
      if (place !== undefined && (place = this.#add(place, name, keyAt)) === undefined) return false
    } while (this.#take(DOT))
    if (!this.#take(this.#options.format === 'toml' ? EQUALS : COLON)) return false
    this.#peek()
    if (place !== undefined) place.valueAt = this.#at
    return this.#value(place, below, recordedDepth)
  }

  /** Passes over a value, and records its keys down to `recordedDepth`. Elements of a list are recorded on demand. */
  #value(place: Place | undefined, depth: number, recordedDepth: number, isAsked = false): boolean {
    const first = this.#peek()
    if (!this.#fits(depth, this.#at)) return false
    if (first === QUOTE || first === APOSTROPHE) return this.#string(first)
    if (first !== OPEN_LIST && first !== OPEN_TABLE) return this.#match(BARE_VALUE)
    const close = first === OPEN_LIST ? CLOSE_LIST : CLOSE_TABLE
    const table = depth < recordedDepth ? place : undefined
    this.#at += 1
    for (let index = 0; !this.#take(close); index++) {
      if (first === OPEN_TABLE) {
        if (!this.#pair(table, depth, recordedDepth)) return false
      } else {
        const element =
          isAsked && place !== undefined ? this.#add(place, String(index), -1) : undefined
        if (element !== undefined) element.valueAt = this.#at
        if (!this.#value(undefined, depth + 1, recordedDepth)) return false
      }
      if (!this.#take(COMMA) && this.#peek() !== close) return false
    }
    return true
  }

  /** Records a key; a repeated key keeps its first position. */
  #add(table: Place, name: string, keyAt: number): Place | undefined {
    const known = table.below?.get(name)
    if (known !== undefined) return known
    const { limit } = this.#options
    if (table.isCounted && keyAt !== -1 && (this.#count += 1) > (limit?.max ?? 0)) {
      this.excess = { of: 'keys', position: this.positionOf(keyAt) }
      return undefined
    }
    const place = new Place(keyAt, table.depth + 1)
    place.isCounted = table === this.#top && limit?.tables.includes(name) === true
    table.below ??= new Map()
    table.below.set(name, place)
    return place
  }

  #fits(depth: number, at: number): boolean {
    if (depth > DEPTH_MAX) this.excess = { of: 'depth', position: this.positionOf(at) }
    return depth <= DEPTH_MAX
  }

  #key(): string | undefined {
    const start = this.#at
    const first = this.#text.charCodeAt(start)
    if (first !== QUOTE && first !== APOSTROPHE)
      return this.#match(BARE_KEY) ? this.#text.slice(start, this.#at) : undefined
    if (!this.#string(first)) return undefined
    const name = this.#text.slice(start + 1, this.#at - 1)
    return first === QUOTE && name.includes('\\') ? unescaped(name, this.#options) : name
  }

  #string(quote: number): boolean {
    const text = this.#text
    const isTriple = (at: number): boolean =>
      text.charCodeAt(at + 1) === quote && text.charCodeAt(at + 2) === quote
    const isMultiline = isTriple(this.#at)
    for (let at = this.#at + (isMultiline ? 3 : 1); at < text.length; at++) {
      const code = text.charCodeAt(at)
      if (code === BACKSLASH && quote === QUOTE) at += 1
      else if (code === NEWLINE && !isMultiline) return false
      else if (code === quote && (!isMultiline || isTriple(at))) {
        // Up to two more quotes before the closing three belong to the string.
        if (isMultiline) while (text.charCodeAt(at + 1) === quote) at += 1
        this.#at = at + 1
        return true
      }
    }
    return false
  }

  #match(pattern: RegExp): boolean {
    pattern.lastIndex = this.#at
    if (!pattern.test(this.#text)) return false
    this.#at = pattern.lastIndex
    return true
  }

  #take(code: number): boolean {
    if (this.#peek() !== code) return false
    this.#at += 1
    return true
  }

  /** Skips whitespace and comments, and returns the next character code; NaN at the end. */
  #peek(): number {
    const text = this.#text
    for (; this.#at < text.length; this.#at++) {
      const code = text.charCodeAt(this.#at)
      if (code === HASH) this.#at = (text.indexOf('\n', this.#at) + 1 || text.length) - 1
      else if (code !== SPACE && code !== NEWLINE && code !== TAB && code !== RETURN) return code
    }
    return Number.NaN
  }
}

/** Unescapes a quoted key; undefined if an escape is invalid. */
function unescaped(name: string, { format }: KeyPositionIndexOptions): string | undefined {
  try {
    if (format === 'json') return String(JSON.parse(`"${name}"`))
    return Object.keys(Object(parseTomlValue(`"${name}" = 0`)))[0]
  } catch (error) {
    if (error instanceof SyntaxError || error instanceof TomlSyntaxError) return undefined
    throw error
  }
}
