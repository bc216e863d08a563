/** A JSON (RFC 8259) parser that tracks source positions and rejects duplicate keys. */
import { describeLookalike } from '../../base/odd-characters.ts'
import type { KeyPositionIndex } from '../../formats/key-position-index.ts'
import { errorAt, type ParsedFile } from './parsed-file.ts'
import { scanWithinLimits } from './size-limits.ts'
import { recordOf } from '../../base/record-of.ts'

/** Matches any JSON token except a string. */
const TOKEN = /[{}[\]:,]|(?:-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null)(?![\w.])/y
/** Matches the next special character in a string. Matching a whole long string would overflow the stack. */
// oxlint-disable-next-line no-control-regex
const IN_STRING = /["\\\u0000-\u001f]/g
const BLANK = /[ \t\r\n]*/y

/** Parses JSON, keeping source positions. Throws MESH0201 or MESH0210. */
export function parseJsonText(name: string, text: string): ParsedFile {
  const file = { name, positions: scanWithinLimits(name, text, 'json'), lines: text.split(/\r?\n/) }
  return { ...file, value: new Parser(file, text).document() }
}

type File = Pick<ParsedFile, 'name' | 'lines'> & { readonly positions: KeyPositionIndex }

class Parser {
  readonly #file: File
  readonly #text: string
  #at = 0

  constructor(file: File, text: string) {
    this.#file = file
    this.#text = text
  }

  document(): unknown {
    const value = this.#value()
    this.#skipBlank()
    if (this.#at < this.#text.length) throw this.#unexpected('the end of the file')
    return value
  }

  /** Parses a value recursively. `scanWithinLimits` has already limited the nesting depth. */
  #value(): unknown {
    const start = this.#start()
    const token = this.#token('a value')
    if (token === '{') return this.#object()
    if (token === '[') return this.#array()
    if (/^[}\]:,]/.test(token)) throw this.#unexpected('a value', start)
    return this.#scalar(token, start)
  }

  #object(): unknown {
    const entries = new Map<string, unknown>()
    while (!this.#peek('}')) {
      if (entries.size > 0) this.#expect(',')
      const start = this.#start()
      const token = this.#token('a key in quotes')
      if (!token.startsWith('"')) throw this.#unexpected('a key in quotes', start)
      const key = String(this.#scalar(token, start))
      if (entries.has(key)) throw this.#problem(`the key ${token} comes twice`, start)
      this.#expect(':')
      entries.set(key, this.#value())
    }
    this.#expect('}')
    return recordOf(entries)
  }

  #array(): unknown {
    const items: unknown[] = []
    while (!this.#peek(']')) {
      if (items.length > 0) this.#expect(',')
      items.push(this.#value())
    }
    this.#expect(']')
    return items
  }

  #scalar(token: string, start: number): unknown {
    try {
      return JSON.parse(token)
    } catch {
      throw this.#problem(`${token} has an escape that JSON does not know`, start)
    }
  }

  #token(expected: string): string {
    const start = this.#start()
    const end = this.#text[start] === '"' ? this.#endOfString(start) : this.#endOfToken(start)
    if (end === undefined) throw this.#unexpected(expected)
    this.#at = end
    return this.#text.slice(start, end)
  }

  #endOfToken(start: number): number | undefined {
    TOKEN.lastIndex = start
    return TOKEN.test(this.#text) ? TOKEN.lastIndex : undefined
  }

  #endOfString(start: number): number | undefined {
    for (IN_STRING.lastIndex = start + 1; IN_STRING.test(this.#text); IN_STRING.lastIndex += 1) {
      const found = this.#text[IN_STRING.lastIndex - 1]
      if (found !== '\\') return found === '"' ? IN_STRING.lastIndex : undefined
    }
    return undefined
  }

  #peek(token: string): boolean {
    this.#skipBlank()
    return this.#text.startsWith(token, this.#at)
  }

  #expect(token: string): void {
    if (!this.#peek(token)) throw this.#unexpected(JSON.stringify(token))
    this.#at += token.length
  }

  #skipBlank(): void {
    if (this.#text.charCodeAt(this.#at) > 0x20) return
    BLANK.lastIndex = this.#at
    BLANK.test(this.#text)
    this.#at = BLANK.lastIndex
  }

  /** Skips whitespace and returns the offset of the next token. */
  #start(): number {
    this.#skipBlank()
    return this.#at
  }

  #unexpected(expected: string, start = this.#start()): Error {
    const character = this.#text[start]
    const found =
      character === undefined
        ? 'the end of the file'
        : (describeLookalike(character) ?? JSON.stringify(character))
    return this.#problem(`expected ${expected}, found ${found}`, start)
  }

  #problem(message: string, start: number): Error {
    return errorAt(this.#file, this.#file.positions.positionOf(start), 'MESH0201', message)
  }
}
