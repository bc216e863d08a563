/** Splits a command line as GNU getopt_long does. Only the options that take a value must be declared. Pure. */

export interface ValueOption {
  /** The letter, if the option has one, and its long names. */
  readonly names: readonly [string, ...string[]]
  /** Matches the next word if it is the value, where none is attached. */
  readonly takesNext: RegExp
}

export interface ParsedWords {
  /** The declared options, each under its first name and with the position of its word. */
  readonly options: readonly {
    readonly at: number
    readonly name: string
    readonly value: string | undefined
  }[]
}

export const ANY_WORD = /^/
export const NO_WORD = /(?!)/

/** The result has no meaning for a command line that the program itself refuses. */
export function getopt(words: readonly string[], declared: readonly ValueOption[]): ParsedWords {
  const options = []
  for (let at = 0; at < words.length; at += 1) {
    const [word = '', next] = [words[at], words[at + 1]]
    if (word === '--') break
    if (!/^-./s.test(word)) continue
    const [option, attached] = (word.startsWith('--') ? findLong : findShort)(word, declared)
    if (option === undefined) continue
    const takesNext = attached === undefined && next !== undefined && option.takesNext.test(next)
    options.push({ at, name: option.names[0], value: takesNext ? next : attached })
    if (takesNext) at += 1
  }
  return { options }
}

export const optionValuesOf = ({ options }: ParsedWords, wanted: string): string[] =>
  options.flatMap(({ name, value = '' }) => (name === wanted ? [value] : []))

type Found = readonly [option: ValueOption | undefined, attached: string | undefined]

/** A long name may be abbreviated. */
function findLong(word: string, declared: readonly ValueOption[]): Found {
  const [given = '', attached] = word.slice(2).split(/=(.*)/s)
  const find = (matches: (name: string) => boolean): ValueOption | undefined =>
    declared.find(({ names }) => names.some((name) => name.length > 1 && matches(name)))
  return [find((name) => name === given) ?? find((name) => name.startsWith(given)), attached]
}

/** The first letter that takes a value ends a group such as `-skCdir`. */
function findShort(word: string, declared: readonly ValueOption[]): Found {
  for (let at = 1; at < word.length; at += 1) {
    const option = declared.find(({ names }) => names[0] === word[at])
    if (option !== undefined) return [option, word.slice(at + 1) || undefined]
  }
  return [undefined, undefined]
}
