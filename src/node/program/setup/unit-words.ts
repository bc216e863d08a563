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

const unquoted = (raw: string): string =>
  raw.replaceAll(/"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'/g, '$1$2').replaceAll(/\\(.)/g, '$1')

export const unitWordsOf = (line: string): UnitWord[] =>
  (line.match(WORD) ?? []).map((raw) => ({
    raw,
    text: unquoted(raw).replaceAll(/([%$])\1/g, '$1'),
  }))

/** Returns the words of a list that `systemctl show` has printed. */
export const shownWordsOf = (line: string): string[] => (line.match(WORD) ?? []).map(unquoted)

/** Whether the word is a variable, such as `$OPTIONS`, that stands for any number of arguments. */
export const isWordList = ({ raw }: UnitWord): boolean => /^\$\w+$/.test(raw)

/** Fills in the specifiers of the home and the host, and the variables of `env`. Others stay as they are written. */
export function expandWords(
  words: readonly UnitWord[],
  { home, hostname }: { readonly home: string; readonly hostname: string },
  env: Readonly<Record<string, string>>,
): string[] {
  const fixed: Record<string, string> = { '%%': '%', $$: '$', '%h': home, '%H': hostname }
  return words.flatMap((word) =>
    isWordList(word)
      ? shownWordsOf(env[word.raw.slice(1)] ?? '')
      : unquoted(word.raw).replaceAll(
          /%[%hH]|\$\$|\$\{(\w+)\}/g,
          (all, name: string = '') => fixed[all] ?? env[name] ?? all,
        ),
  )
}
