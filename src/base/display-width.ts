/** The width of text on a terminal. `string-width` takes 30 ms to load, which each command would pay. */
import { stripVTControlCharacters } from 'node:util'
import { eastAsianWidth } from 'get-east-asian-width'

const ZERO_WIDTH = /[\p{Mn}\p{Me}\p{Cf}]/u

/** Returns the width of `text` in columns, ignoring escape sequences. */
export function displayWidth(text: string): number {
  let width = 0
  for (const character of stripVTControlCharacters(text)) {
    const code = character.codePointAt(0) ?? 0
    width += code < 0x300 ? 1 : ZERO_WIDTH.test(character) ? 0 : eastAsianWidth(code)
  }
  return width
}
