/**
 * Terminal styling: optional colours, symbols that suit the locale, and removal of control sequences from untrusted
 * text such as build logs.
 */
import { styleText } from 'node:util'
import { displayWidth } from '../../base/display-width.ts'

/** The display capabilities of one output stream, determined at startup. */
export interface Style {
  readonly colour: boolean
  readonly unicode: boolean
  /** Set under `--standalone`, which the commands that are printed as hints need too. */
  readonly isStandalone?: boolean
}

/** Returns a `mesh` command to print as a hint. */
export const meshCommand = (style: Style, words: string): string =>
  `mesh ${style.isStandalone === true ? '--standalone ' : ''}${words}`

export type Tone = 'good' | 'bad' | 'warn' | 'dim' | 'strong'
const FORMATS = { good: 'green', bad: 'red', warn: 'yellow', dim: 'dim', strong: 'bold' } as const

export function paint(style: Style, tone: Tone, text: string): string {
  return style.colour ? styleText(FORMATS[tone], text, { validateStream: false }) : text
}

const SYMBOLS = {
  done: ['✔', '+'],
  cached: ['=', '='],
  failed: ['✘', 'x'],
  running: ['⏵', '>'],
  waiting: ['⏸', '|'],
  cancelled: ['⊘', '-'],
  notice: ['!', '!'],
} as const
export type SymbolName = keyof typeof SYMBOLS

/** Returns a status symbol. Callers must also print a word, and never rely on a symbol or colour alone. */
export const statusSymbol = (style: Style, name: SymbolName): string =>
  SYMBOLS[name][style.unicode ? 0 : 1]

export const horizontalRule = (style: Style, width: number): string =>
  (style.unicode ? '─' : '-').repeat(Math.max(0, width))

/** Returns whether to use colour, following https://no-color.org and https://bixense.com/clicolors. */
export function wantsColour(
  choice: string,
  env: Readonly<Record<string, string | undefined>>,
  isTty: boolean,
): boolean {
  if (choice !== 'auto') return choice === 'always'
  const isSet = (name: string): boolean => !['', '0', undefined].includes(env[name])
  if (env['NO_COLOR'] !== undefined && env['NO_COLOR'] !== '') return false
  if (isSet('FORCE_COLOR') || isSet('CLICOLOR_FORCE')) return true
  return isTty && env['TERM'] !== 'dumb'
}

/** Determines an output's style from `--color` and the environment. */
export function styleOf(
  argv: readonly string[],
  env: Readonly<Record<string, string | undefined>>,
  isTty: boolean,
): Style {
  const choice =
    argv.findLast((_, at) => argv[at - 1] === '--color') ??
    argv.findLast((arg) => arg.startsWith('--color='))?.slice('--color='.length)
  return { colour: wantsColour(choice ?? 'auto', env, isTty), unicode: isUtf8Locale(env) }
}

export function isUtf8Locale(env: Readonly<Record<string, string | undefined>>): boolean {
  const locale = [env['LC_ALL'], env['LC_CTYPE'], env['LANG']].find((value) => value)
  return locale !== undefined && /utf-?8/i.test(locale)
}

const ESCAPES =
  // oxlint-disable-next-line no-control-regex
  /\x1b\[[0-9;:?<=>]*[ -/]*[@-~]|\x1b[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?/g
// oxlint-disable-next-line no-control-regex
const CONTROLS = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069]/g
// oxlint-disable-next-line no-control-regex
const COLOUR_ESCAPE = /^\x1b\[[0-9;:]*m$/

/** Strips control sequences, keeping newlines, tabs and optionally colours. */
export function stripControlSequences(
  text: string,
  options: { readonly colour: boolean } = { colour: false },
): string {
  let clean = ''
  let end = 0
  for (const match of text.matchAll(ESCAPES)) {
    clean += text.slice(end, match.index).replace(CONTROLS, '')
    if (options.colour && COLOUR_ESCAPE.test(match[0])) clean += match[0]
    end = match.index + match[0].length
  }
  return clean + text.slice(end).replace(CONTROLS, '')
}

/** Strips control sequences and collapses whitespace to a single line. */
export const printableLine = (text: string): string =>
  stripControlSequences(text).replaceAll(/\s+/g, ' ').trim()

/** Truncates uncoloured text to `width` columns, marking the cut with an ellipsis. */
export function truncate(style: Style, text: string, width: number): string {
  if (displayWidth(text) <= width) return text
  const mark = style.unicode ? '…' : '~'
  let cut = ''
  let used = 0
  for (const character of text) {
    const next = displayWidth(character)
    if (used + next > width - 1) break
    cut += character
    used += next
  }
  return width <= 0 ? '' : cut + mark
}

export function padEnd(text: string, width: number): string {
  return text + ' '.repeat(Math.max(0, width - displayWidth(text)))
}
export function padStart(text: string, width: number): string {
  return ' '.repeat(Math.max(0, width - displayWidth(text))) + text
}
