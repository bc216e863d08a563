/**
 * Parses and prints Nix and Guix `.drv` files: `Derive([outputs],[inputs],…)`.
 *
 * Strings hold one character per byte (latin1), because derivations need not be UTF-8 and must sort bytewise.
 */
import { MeshError } from '../../base/errors.ts'

interface DerivationOutput {
  readonly name: string
  readonly path: string
  /** Hash algorithm of a fixed output, such as `sha256` or `r:sha256`; otherwise empty. */
  readonly algorithm: string
  readonly hash: string
}

export interface NixDerivation {
  readonly outputs: readonly DerivationOutput[]
  readonly inputDerivations: readonly (readonly [path: string, outputs: readonly string[]])[]
  readonly inputSources: readonly string[]
  readonly system: string
  readonly builder: string
  readonly args: readonly string[]
  readonly env: readonly (readonly [name: string, value: string])[]
}

const HEAD = 'Derive('
const BACKSLASH = 0x5c
const ESCAPES: Readonly<Record<string, string>> = { n: '\n', r: '\r', t: '\t' }

/** Parses a `.drv` file. Throws MESH0201, with `where` as the location. */
export function parseDerivation(text: string, where: string): NixDerivation {
  if (text.startsWith('DrvWithVersion('))
    throw new MeshError('MESH0203', 'dynamic derivations are not supported', { where })
  const reader = new Reader(text, where)
  reader.expect(HEAD)
  const outputs = reader.list(() => {
    reader.expect('(')
    const name = reader.string()
    const output = { name, path: reader.next(), algorithm: reader.next(), hash: reader.next() }
    reader.expect(')')
    return output
  })
  reader.expect(',')
  const inputDerivations = reader.list((): [string, string[]] => {
    reader.expect('(')
    const path = reader.string()
    reader.expect(',')
    const names = reader.list(() => reader.string())
    reader.expect(')')
    return [path, names]
  })
  reader.expect(',')
  const inputSources = reader.list(() => reader.string())
  const system = reader.next()
  const builder = reader.next()
  reader.expect(',')
  const args = reader.list(() => reader.string())
  reader.expect(',')
  const env = reader.list((): [string, string] => {
    reader.expect('(')
    const name = reader.string()
    const value = reader.next()
    reader.expect(')')
    return [name, value]
  })
  reader.expect(')')
  reader.end()
  return { outputs, inputDerivations, inputSources, system, builder, args, env }
}

class Reader {
  readonly #text: string
  readonly #where: string
  #at = 0

  constructor(text: string, where: string) {
    this.#text = text
    this.#where = where
  }

  expect(token: string): void {
    if (!this.#text.startsWith(token, this.#at)) throw this.#error(JSON.stringify(token))
    this.#at += token.length
  }

  end(): void {
    if (this.#at < this.#text.length) throw this.#error('the end')
  }

  /** Reads a comma and a string. */
  next(): string {
    this.expect(',')
    return this.string()
  }

  list<T>(item: () => T): T[] {
    this.expect('[')
    const items: T[] = []
    while (this.#text[this.#at] !== ']') {
      if (items.length > 0) this.expect(',')
      items.push(item())
    }
    this.#at += 1
    return items
  }

  string(): string {
    this.expect('"')
    const start = this.#at
    let end = this.#text.indexOf('"', start)
    while (end !== -1 && this.#isEscaped(end, start)) end = this.#text.indexOf('"', end + 1)
    if (end === -1) throw this.#error('the end of a string')
    this.#at = end + 1
    const raw = this.#text.slice(start, end)
    return raw.includes('\\') ? unescaped(raw) : raw
  }

  /** Whether the character at `at` follows an odd number of backslashes. */
  #isEscaped(at: number, start: number): boolean {
    let first = at
    while (first > start && this.#text.charCodeAt(first - 1) === BACKSLASH) first--
    return (at - first) % 2 === 1
  }

  #error(expected: string): MeshError {
    const found = JSON.stringify(this.#text.slice(this.#at, this.#at + 20))
    const message = `not a derivation: at byte ${this.#at} is ${found}, expected is ${expected}`
    return new MeshError('MESH0201', message, { where: this.#where })
  }
}

const unescaped = (raw: string): string =>
  raw.replaceAll(/\\([\s\S])/g, (_all, letter: string) => ESCAPES[letter] ?? letter)

/** Prints a derivation in canonical form, with all lists sorted except the arguments. */
export function printDerivation(derivation: NixDerivation): string {
  const { outputs, inputDerivations, inputSources, system, builder, args, env } = derivation
  const parts = [
    list(
      outputs
        .toSorted(byName)
        .map(({ name, path, algorithm, hash }) => tuple(name, path, algorithm, hash)),
    ),
    list(
      inputDerivations
        .toSorted(byKey)
        .map(([path, names]) => `(${quoted(path)},${list(names.toSorted().map(quoted))})`),
    ),
    list(inputSources.toSorted().map(quoted)),
    quoted(system),
    quoted(builder),
    list(args.map(quoted)),
    list(env.toSorted(byKey).map(([name, value]) => tuple(name, value))),
  ]
  return `${HEAD}${parts.join(',')})`
}

const list = (items: readonly string[]): string => `[${items.join(',')}]`
const tuple = (...values: readonly string[]): string => `(${values.map(quoted).join(',')})`
const compare = (a: string, b: string): number => (a < b ? -1 : a > b ? 1 : 0)
const byName = (a: { readonly name: string }, b: { readonly name: string }): number =>
  compare(a.name, b.name)
const byKey = (a: readonly [string, unknown], b: readonly [string, unknown]): number =>
  compare(a[0], b[0])

const LETTERS: Readonly<Record<string, string>> = { '\n': 'n', '\r': 'r', '\t': 't' }
const quoted = (value: string): string =>
  `"${/["\\\n\r\t]/.test(value) ? value.replaceAll(/["\\\n\r\t]/g, (letter) => `\\${LETTERS[letter] ?? letter}`) : value}"`
