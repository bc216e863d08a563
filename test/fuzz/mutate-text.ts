/** Changes of a text that keep much of its syntax: lines and words dropped, repeated, exchanged, and odd ones put in. */
import type { Dice } from '../sim/dice.ts'

const ODD_WORDS: readonly string[] = [
  '"',
  "'",
  '"""',
  "'''",
  '{',
  '}',
  '[',
  ']',
  '[[',
  ']]',
  ',',
  ':',
  '=',
  '.',
  '#',
  '\\',
  '\\u0000',
  '\\ud800',
  '\\U0010ffff',
  '\0',
  '\r',
  '\n',
  '\r\n\r\n',
  '\t',
  '\u{feff}',
  '\u{2028}',
  '🎉',
  '__proto__',
  '"__proto__"',
  'constructor',
  'null',
  'true',
  'nan',
  '-inf',
  '-0',
  '1e999',
  '0x7fffffffffffffff',
  '9223372036854775808',
  '1979-05-27T07:32:00Z',
  '07:32:00',
  '{}',
  '[]',
  '""',
  '0',
  '-1',
  '99999999999999999999',
  '%00',
  '../..',
  '*',
]
/** Count for extreme repetition and nesting. */
const MANY = 5_000

/** Words, numbers, and each other character by itself. */
const PARTS = /[\p{L}_-]+|\d+|\s+|[^]/gu

export function mutateText(
  dice: Dice,
  sample: Uint8Array,
  samples: readonly Uint8Array[],
): Uint8Array {
  let text = Buffer.from(sample).toString('utf8')
  do text = dice.chance(0.4) ? changedLines(dice, text, samples) : changedParts(dice, text)
  while (dice.chance(0.4))
  return Buffer.from(text)
}

function changedLines(dice: Dice, text: string, samples: readonly Uint8Array[]): string {
  const lines = text.split('\n')
  const at = dice.between(0, lines.length - 1)
  const line = lines[at] ?? ''
  switch (dice.between(0, 3)) {
    case 0:
      return lines.toSpliced(at, 1).join('\n')
    case 1:
      return lines.toSpliced(dice.between(0, lines.length), 0, line).join('\n')
    case 2: {
      const others = Buffer.from(dice.pick(samples)).toString('utf8').split('\n')
      return lines.toSpliced(at, 0, dice.pick(others)).join('\n')
    }
    default: {
      const times = dice.chance(0.02) ? Math.ceil(MANY / (line.length + 1)) : 2
      return lines.toSpliced(at, 0, ...Array.from({ length: times }, () => line)).join('\n')
    }
  }
}

function changedParts(dice: Dice, text: string): string {
  const parts = text.match(PARTS) ?? []
  const at = dice.between(0, Math.max(0, parts.length - 1))
  const odd = dice.pick(ODD_WORDS)
  switch (dice.between(0, 4)) {
    case 0:
      return parts.toSpliced(at, 1).join('')
    case 1:
      return parts.toSpliced(at, 1, odd).join('')
    case 2:
      return parts.toSpliced(at, 0, odd).join('')
    case 3:
      return parts.toSpliced(at, 1, parts[dice.between(0, parts.length - 1)] ?? '').join('')
    default: {
      const times = dice.chance(0.05) ? MANY : dice.between(2, 4)
      const many = dice.chance(0.5) ? odd : (parts[at] ?? '')
      return parts.toSpliced(at, 0, many.repeat(times)).join('')
    }
  }
}
