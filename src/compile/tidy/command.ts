/** Reads a command line of clang-tidy. Pure. */
import { isClangTidy } from '../tools/tidy-programs.ts'
import { because, type UncachedReason } from '../local/local-reason.ts'

const WITH_VALUE: ReadonlySet<string> = new Set([
  ...['p', 'export-fixes', 'extra-arg', 'extra-arg-before', 'checks', 'config', 'config-file'],
  ...['format-style', 'header-filter', 'exclude-header-filter', 'line-filter'],
  'warnings-as-errors',
])
const SWITCHES: ReadonlySet<string> = new Set([
  ...['quiet', 'system-headers', 'use-color', 'allow-no-checks', 'experimental-custom-checks'],
  'allow-enabling-analyzer-alpha-checkers',
])
/** With these options, clang-tidy checks no source. */
const QUERY = /^(?:h|help.*|version|list-checks|(?:dump|explain|verify)-config)$/

export interface TidyCommand {
  readonly program: string
  readonly sources: readonly [string, ...string[]]
  /** The value of `-p`. */
  readonly buildPath: string | undefined
  /** The words after `--`, which take the place of a compilation database. */
  readonly compileWords: readonly string[] | undefined
  readonly extraBefore: readonly string[]
  readonly extraAfter: readonly string[]
  readonly configFile: string | undefined
  /** The value of `--export-fixes`. */
  readonly fixesFile: string | undefined
  readonly setsColour: boolean
  /** The options that make up the configuration, as they were given. */
  readonly settings: readonly string[]
  /** All arguments but `--export-fixes`, whose path is often temporary. */
  readonly words: readonly string[]
  /** Why the original command must run, locally and uncached, if it must. */
  readonly uncachedReason: UncachedReason | undefined
}

interface Option {
  /** The name has no dashes, and is empty for an operand. */
  readonly name: string
  readonly value: string | undefined
  readonly words: readonly string[]
}

/** Returns undefined for other programs, and for a command that checks no source. */
export function parseTidyCommand([program = '', ...rest]: readonly string[]):
  | TidyCommand
  | undefined {
  if (!isClangTidy(program)) return undefined
  const end = rest.includes('--') ? rest.indexOf('--') : rest.length
  const options = optionsOf(rest.slice(0, end))
  const valuesOf = (wanted: string): string[] =>
    options.flatMap(({ name, value = '' }) => (name === wanted ? [value] : []))
  const [source, ...others] = valuesOf('')
  if (source === undefined || options.some(({ name }) => QUERY.test(name))) return undefined
  const refused = options.find(
    ({ name, value }) =>
      !isKnown(name, value) || (/^(?:p|config-file|export-fixes)$/.test(name) && valuesOf(name)[1]),
  )
  return {
    program,
    sources: [source, ...others],
    buildPath: valuesOf('p')[0],
    compileWords: end < rest.length ? rest.slice(end + 1) : undefined,
    extraBefore: valuesOf('extra-arg-before'),
    extraAfter: valuesOf('extra-arg'),
    configFile: valuesOf('config-file')[0],
    fixesFile: valuesOf('export-fixes')[0],
    setsColour: valuesOf('use-color').length > 0,
    settings: options.flatMap(({ name, words }) =>
      /^(?:|p|export-fixes|extra-arg.*)$/.test(name) ? [] : words,
    ),
    words: [
      ...options.flatMap(({ name, words }) => (name === 'export-fixes' ? [] : words)),
      ...rest.slice(end),
    ],
    uncachedReason: refused && because('option', refused.words[0]),
  }
}

function isKnown(name: string, value: string | undefined): boolean {
  // These operands and values stand for a response file, for stdout, or for the default.
  if (/^(?:|p|export-fixes|config-file)$/.test(name)) return !/^(?:-?$|@)/.test(value ?? '')
  return WITH_VALUE.has(name) ? value !== undefined && !value.startsWith('@') : SWITCHES.has(name)
}

/** LLVM takes one dash or two, and a value after `=` or as the next word. */
function optionsOf(words: readonly string[]): Option[] {
  const options: Option[] = []
  for (let at = 0; at < words.length; at += 1) {
    const word = words[at] ?? ''
    const [, name, value] = /^--?([^=]+)(?:=(.*))?$/s.exec(word) ?? []
    if (name === undefined) options.push({ name: '', value: word, words: [word] })
    else if (value !== undefined || !WITH_VALUE.has(name))
      options.push({ name, value, words: [word] })
    else {
      options.push({ name, value: words[at + 1], words: words.slice(at, at + 2) })
      at += 1
    }
  }
  return options
}
