/** Finds the choices for the last word of an unfinished command line in the table of commands. Pure. */
import {
  GLOBAL_OPTIONS,
  optionsOf,
  type CommandSpec,
  type OptionSpec,
} from '../../client/invocation/command.ts'

export interface CompletionChoices {
  /** Completion candidates: literal words, and upper-case placeholders such as `JOB`. */
  readonly choices: readonly string[]
  /** The description of each choice that is a command or an option. */
  readonly texts?: ReadonlyMap<string, string>
  /** Prefix of the word that precedes the completed part, such as `--state=done,`. */
  readonly before: string
  /** Values of the global options on the line, which select the node to query. */
  readonly globals: ReadonlyMap<string, string>
}

export interface CommandTable {
  readonly commands: readonly CommandSpec[]
  readonly synonyms: Readonly<Record<string, string>>
}

/** Returns the completions of the last, possibly empty, word. `words` are the arguments after `mesh`. */
export function completionChoicesOf(
  { commands, synonyms }: CommandTable,
  words: readonly string[],
): CompletionChoices {
  const globals = new Map<string, string>()
  const operands: string[] = []
  let command: string | undefined
  let spec: CommandSpec | undefined
  let options = GLOBAL_OPTIONS
  let hasOptions = true
  let awaited: OptionSpec | undefined
  const take = (option: OptionSpec, value: string): void => {
    if (GLOBAL_OPTIONS.includes(option)) globals.set(option.name, value)
  }
  for (const word of words.slice(0, -1)) {
    if (awaited !== undefined) {
      take(awaited, word)
      awaited = undefined
    } else if (hasOptions && word === '--') hasOptions = false
    else if (hasOptions && /^-./.test(word)) {
      const { option, value } = optionIn(options, word)
      if (option?.value === undefined) continue
      if (value === undefined) awaited = option
      else take(option, value)
    } else if (command === undefined) {
      command = Object.hasOwn(synonyms, word) ? synonyms[word] : word
      spec = commands.find(({ name }) => name === command)
      if (spec !== undefined) options = [...optionsOf(spec), ...GLOBAL_OPTIONS]
    } else {
      operands.push(word)
      if (spec?.isCommand === true) hasOptions = false
    }
  }
  const word = words.at(-1) ?? ''
  const described = (rows: readonly (readonly [string, string])[]): CompletionChoices => {
    const texts = new Map(rows)
    return { choices: [...texts.keys()], texts, before: '', globals }
  }
  if (awaited !== undefined) return { ...valuesOf(awaited, '', word), globals }
  if (hasOptions && word.startsWith('-')) {
    const { option, value } = optionIn(options, word)
    if (option?.value === undefined || value === undefined)
      return described(options.map(({ name, text }) => [`--${name}`, text]))
    return { ...valuesOf(option, word.slice(0, word.length - value.length), value), globals }
  }
  if (command === undefined || (command === 'help' && operands.length === 0))
    return described(commands.map(({ name, sentence }) => [name, sentence]))
  const choices = operandsAfter(spec?.completes ?? spec?.operands ?? '', operands)
  return { choices, before: '', globals }
}

/** Splits `--name`, `--name=VALUE`, `-n` or `-nVALUE` into option and value. */
function optionIn(
  options: readonly OptionSpec[],
  word: string,
): { readonly option: OptionSpec | undefined; readonly value: string | undefined } {
  const [, given, value] = /^--([^=]*)(?:=(.*))?$/s.exec(word) ?? /^-(.)(.+)?$/s.exec(word) ?? []
  const key = word.startsWith('--') ? 'name' : 'short'
  return { option: options.find((option) => option[key] === given), value }
}

/** Returns the choices for an option's value. `typed` is the partial value that follows the prefix `before`. */
function valuesOf(
  { value = '', completes = value.replace(',…', '') }: OptionSpec,
  before: string,
  typed: string,
): Pick<CompletionChoices, 'choices' | 'before'> {
  const earlier = value.endsWith(',…') ? typed.slice(0, typed.lastIndexOf(',') + 1) : ''
  return { choices: completes.split('|'), before: before + earlier }
}

export const isPlaceholder = (choice: string): boolean => /^[A-Z]/.test(choice)

/** Returns the choices for the next operand, from a usage string such as `on|off MACHINE... | ls`. */
function operandsAfter(usage: string, given: readonly string[]): string[] {
  return usage.split(' | ').flatMap((form) => {
    const places = form.split(' ').filter((place) => !/^\[?--$/.test(place))
    const choicesAt = (at: number): string[] => {
      const place = places[at] ?? (form.includes('...') ? places.at(-1) : undefined)
      return place?.replaceAll(/[[\]]|\.\.\./g, '').split('|') ?? []
    }
    const fits = given.every((word, at) =>
      choicesAt(at).some(
        (choice) => choice === word || (isPlaceholder(choice) && !isVerb(usage, word, at)),
      ),
    )
    return fits ? choicesAt(given.length).filter((choice) => choice !== '') : []
  })
}

/** Returns whether the word is a subcommand: a first operand that appears literally in the usage string. */
const isVerb = (usage: string, word: string, at: number): boolean =>
  at === 0 && !isPlaceholder(word) && usage.split(/[ |[\]]/).includes(word)
