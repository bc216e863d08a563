/** Makes look-alike and invisible characters recognizable in messages. */

/** Characters that editors, word processors and web pages put in the place of a plain character. */
const MISTAKEN: ReadonlyMap<string, string> = new Map([
  ['\u00a0', 'a no-break space (U+00A0): type a plain one'],
  ['\u2007', 'a figure space (U+2007): type a plain one'],
  ['\u202f', 'a narrow no-break space (U+202F): type a plain one'],
  ['\u3000', 'an ideographic space (U+3000): type a plain one'],
  ['\u200b', 'a zero-width space (U+200B): delete it'],
  ['\u2060', 'a word joiner (U+2060): delete it'],
  ['\ufeff', 'a byte-order mark (U+FEFF): delete it'],
  ...Array.from('“”„‟«»″', (quote) => [quote, `a typographic quote (${quote}): type "`] as const),
  ...Array.from('‘’‚‛′', (quote) => [quote, `a typographic quote (${quote}): type '`] as const),
  ...Array.from('‐‑‒–—−', (dash) => [dash, `a typographic dash (${dash}): type -`] as const),
])

/** Describes a look-alike character and what to type instead; undefined for any other character. */
export const describeLookalike = (character: string): string | undefined => MISTAKEN.get(character)

/** Finds the first look-alike character outside strings and comments in a line of TOML or JSON. */
export function findLookalike(
  line: string,
): { readonly column: number; readonly what: string } | undefined {
  const code = line.replaceAll(/"(?:[^"\\]|\\.)*"|'[^']*'|#.*/g, (literal) =>
    ' '.repeat(literal.length),
  )
  for (const [index, character] of Array.from(code, (one) => one).entries()) {
    const what = describeLookalike(character)
    if (what !== undefined) return { column: index + 1, what }
  }
  return undefined
}

const UNSEEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\u00a0\u2007\u202f\u3000]/gu

/** Returns the name unchanged or, if it has invisible characters, quoted with escapes, as in `"out\r"`. */
export function quoteIfInvisible(name: string): string {
  return name.search(UNSEEN) === -1 && name === name.trim() && name !== ''
    ? name
    : quoteWithEscapes(name)
}

/** Quotes text as a JSON string, also escaping invisible and space-like characters. */
export const quoteWithEscapes = (text: string): string =>
  JSON.stringify(text).replaceAll(
    UNSEEN,
    (one) => `\\u${one.codePointAt(0)?.toString(16).padStart(4, '0')}`,
  )
