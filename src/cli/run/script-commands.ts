/**
 * Splits a command line, and the shell scripts in it, into simple commands, to find the paths that they name. Nothing is
 * run, so of all expansions only `$PWD` is known.
 */
import { basename } from 'node:path'

export interface SimpleCommand {
  /** The program and its arguments, without quotes. */
  readonly words: string[]
  /** The files that it reads or appends to by redirection, and the values of its variables. */
  readonly operands: string[]
  /** The words with unquoted wildcards. They are not in `words`. */
  readonly globs: string[]
}

const SHELL = /^(?:ba|da|a|k|mk|z)?sh$/
const SCRIPT_OPTION = /^-[A-Za-z]*c[A-Za-z]*$/
const KEYWORD = /^(?:if|then|elif|else|while|until|do|time|exec|[!{])$/
const ASSIGNMENT = /^[A-Za-z_]\w*=/
/** A comment, a redirection, a separator, or a word. */
const TOKEN =
  /#.*|(?<redirection>\d*(?:<<<|<<-?|<>|>>|>[|&]?|<&?))|(?<separator>[;&|()`\n])|(?<word>(?:'[^']*'|"(?:[^"\\]|\\[^])*"|\\[^]|\$\{[^}]*\}|[^\s;&|()`<>'"\\])+)/g
const QUOTED = /'([^']*)'|"((?:[^"\\]|\\[^])*)"|\\([^])/g
const SUBSTITUTION = /\$\((.*)\)|`(.*)`/s
const ARITHMETIC = /\$\(\([^]*?\)\)/g
const WORKING_DIRECTORY = /\$PWD\b|\$\{PWD\}|\$\(pwd\)/g
/** The patterns of `case` match no files. */
const CASE_PATTERN = /(\bcase\s+\S+\s+in\s|;;)\s*\(?[^\s();]+(?:\s*\|\s*[^\s();]+)*\)/g

/** Returns the command itself, and then those of its scripts, at any depth. */
export const commandsOf = (words: readonly string[]): SimpleCommand[] =>
  withScripts({ words: [...words], operands: [], globs: [] })

function withScripts(command: SimpleCommand): SimpleCommand[] {
  const { words } = command
  const shell = words.findIndex((word) => SHELL.test(basename(word)))
  const option = words.findIndex((word, at) => at > shell && SCRIPT_OPTION.test(word))
  if (shell < 0 || option < 0) return [command]
  // Further options, and their values, may precede the script.
  const script = words.find(
    (word, at) => at > option && !/^[-+]/.test(word) && !/^[-+]\w*o$/.test(words[at - 1] ?? ''),
  )
  return [command, ...parse(script ?? '')]
}

const unquote = (word: string): string =>
  word.replaceAll(
    QUOTED,
    (_, single?: string, double?: string, escaped?: string) =>
      single ??
      double?.replaceAll(/\\([$`"\\])/g, '$1') ??
      (escaped === '\n' ? '' : (escaped ?? '')),
  )

function parse(script: string): SimpleCommand[] {
  const text = script
    .replaceAll(ARITHMETIC, '0')
    .replaceAll(WORKING_DIRECTORY, '.')
    .replaceAll(CASE_PATTERN, '$1;')
  const commands: SimpleCommand[] = []
  const substituted: SimpleCommand[] = []
  let command: SimpleCommand | undefined
  let redirection: string | undefined
  for (const { groups = {} } of text.matchAll(TOKEN)) {
    const { word: raw, separator } = groups
    if (separator !== undefined) command = undefined
    if (raw !== undefined) {
      if (command === undefined) commands.push((command = { words: [], operands: [], globs: [] }))
      addWord(command, raw, redirection)
      for (const [, , double = ''] of raw.matchAll(QUOTED)) {
        const [, dollar, backquoted] = SUBSTITUTION.exec(double) ?? []
        if ((dollar ?? backquoted) !== undefined)
          substituted.push(...parse(dollar ?? backquoted ?? ''))
      }
    }
    redirection = groups['redirection']
  }
  return [...commands.flatMap(withScripts), ...substituted]
}

function addWord(command: SimpleCommand, raw: string, redirection: string | undefined): void {
  const word = unquote(raw)
  const isFirst = command.words.length === 0
  if (redirection !== undefined) {
    if (/^\d*(?:<|<>|>>)$/.test(redirection)) command.operands.push(word)
  } else if (isFirst && ASSIGNMENT.test(raw)) command.operands.push(word.replace(ASSIGNMENT, ''))
  else if (
    /[*?]|\[.+\]|\{.*,.*\}/.test(raw.replaceAll(QUOTED, '').replaceAll(/\$(?:[*?]|\{[^}]*\})/g, ''))
  )
    command.globs.push(word)
  else if (word !== '' && !(isFirst && KEYWORD.test(raw))) command.words.push(word)
}
