/**
 * The forms in which secrets may appear in the output of a build: whole, by their longer lines, and in base64. Line feeds
 * at the end of a secret are left out: `$(cat FILE)` drops them.
 */

/** Minimum length of a secret's line that is masked by itself. Shorter lines would match everywhere. */
const LINE_BYTES_MIN = 8
/** base64(1) breaks its output into lines of 76 characters. */
const FULL_LINE = /.{76}(?=.)/g

export class SecretPatterns {
  /** Patterns indexed by their first two bytes. A one-byte pattern is listed under all 256 second bytes. */
  readonly #byPair = new Map<number, Buffer[]>()
  readonly #byFirst = new Map<number, Buffer[]>()

  constructor(values: readonly Uint8Array[]) {
    const patterns = new Map<string, Buffer>()
    for (const value of values)
      for (const pattern of patternsOf(Buffer.from(value)))
        patterns.set(pattern.toString('latin1'), pattern)
    for (const pattern of patterns.values()) {
      const [first = 0, second] = pattern
      add(this.#byFirst, first, pattern)
      if (second !== undefined) add(this.#byPair, first * 256 + second, pattern)
      else for (let any = 0; any < 256; any += 1) add(this.#byPair, first * 256 + any, pattern)
    }
  }

  /** The patterns that may match at `at`. */
  candidatesAt(text: Buffer, at: number): readonly Buffer[] {
    const first = text[at] ?? 0
    const second = text[at + 1]
    const found =
      second === undefined ? this.#byFirst.get(first) : this.#byPair.get(first * 256 + second)
    return found ?? NONE
  }
}

const NONE: readonly Buffer[] = []

function add(table: Map<number, Buffer[]>, key: number, trace: Buffer): void {
  const known = table.get(key)
  if (known === undefined) table.set(key, [trace])
  else known.push(trace)
}

/** Returns the non-empty patterns that would reveal the secret. */
function patternsOf(value: Buffer): Buffer[] {
  const text = value.toString('latin1')
  const whole = text.replace(/[\r\n]+$/, '')
  const encoded = [text, whole, `${whole}\n`].map((each) =>
    Buffer.from(each, 'latin1').toString('base64'),
  )
  const wrapped = encoded.map((each) => each.replaceAll(FULL_LINE, '$&\n'))
  const lines = [whole, ...wrapped].flatMap((each) => each.split(/\r?\n/))
  const longLines = lines.filter(({ length }) => length >= LINE_BYTES_MIN)
  const inner = [0, 1, 2]
    .map((skipped) => innerBase64(whole, skipped))
    .filter(({ length }) => length >= LINE_BYTES_MIN)
  return [whole, ...encoded, ...wrapped, ...longLines, ...inner]
    .filter((trace) => trace !== '')
    .map((trace) => Buffer.from(trace, 'latin1'))
}

/** Encodes the secret's whole 3-byte groups, as they appear in the base64 of a longer text like `user:secret`. */
function innerBase64(text: string, skipped: number): string {
  const bytes = Buffer.from(text.slice(skipped), 'latin1')
  return bytes.subarray(0, bytes.byteLength - (bytes.byteLength % 3)).toString('base64')
}
