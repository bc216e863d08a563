/** Writes and reads the words of a unit's line; see "COMMAND LINES" in systemd.service(5) and specifiers in systemd.unit(5). */

export interface UnitWord {
  /** As it is written, perhaps with an operator's variables and specifiers. */
  readonly raw: string
  readonly text: string
}

export function systemdWord(word: string): string {
  const text = word.replaceAll('%', '%%').replaceAll('$', '$$$$')
  if (/^[^\s"'\\;]+$/.test(text)) return text
  return `"${text.replaceAll('\\', '\\\\').replaceAll('"', String.raw`\"`)}"`
}

const WORD = /(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|\\.|[^\s"'\\])+/g

export const unitWordsOf = (line: string): UnitWord[] =>
  (line.match(WORD) ?? []).map((raw) => ({
    raw,
    text: raw
      .replaceAll(/"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'/g, '$1$2')
      .replaceAll(/\\(.)/g, '$1')
      .replaceAll(/([%$])\1/g, '$1'),
  }))
