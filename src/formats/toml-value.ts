/** Parses TOML, of derivation files and configurations, and reports where and why a text is not valid TOML. */
import { parse, TomlError } from 'smol-toml'
import { findLookalike } from '../base/odd-characters.ts'

/** A syntax error; line and column are counted from 1. */
export class TomlSyntaxError extends Error {
  override readonly name = 'TomlSyntaxError'
  readonly line: number
  readonly column: number

  constructor(message: string, at: { readonly line: number; readonly column: number }) {
    super(message)
    this.line = at.line
    this.column = at.column
  }
}

/** Parses TOML text. Throws `TomlSyntaxError`. */
export function parseTomlValue(text: string): unknown {
  try {
    return parse(text)
  } catch (error) {
    if (!(error instanceof TomlError)) throw error
    const { line, column } = error
    const code = text.split('\n')[line - 1]?.replace(/\r$/, '') ?? ''
    const odd = findLookalike(code)
    if (odd !== undefined) throw new TomlSyntaxError(odd.what, { line, column: odd.column })
    const [first = ''] = error.message.split('\n')
    const isOpen = first.includes('not allowed in strings') && column > code.length
    const what = isOpen
      ? 'the string has no closing quote on its line'
      : first.replace('Invalid TOML document: ', '')
    throw new TomlSyntaxError(what, { line, column })
  }
}
