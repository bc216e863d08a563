/** Reads a command line of gcc or clang: what it compiles, where it looks for headers, and what it writes. Pure. */
import { basename } from 'node:path'
import {
  EXPLICIT_COLOUR_OPTION,
  COLOUR_INCOMPATIBLE_OPTION,
  JOINED_OPTION,
  LOCAL_ONLY_OPTION,
  TOOLCHAIN_OPTION,
  SELF_CONTAINED_OPTION,
  REMOTABLE_OPTION,
  OPTION_WITH_VALUE,
} from './options.ts'

type Language = 'c' | 'c++' | 'assembler-with-cpp'

export interface HeaderOptions {
  /** The arguments of `-I` and `-iquote`. */
  readonly includeDirectories: readonly string[]
  /** The arguments of `-isystem` and `-idirafter`. */
  readonly systemDirectories: readonly string[]
  /** Headers of `-include` and `-imacros`. */
  readonly forced: readonly string[]
  /** `NAME` or `NAME=VALUE`, of `-D`. */
  readonly defines: readonly string[]
}

export interface CompileCommand extends HeaderOptions {
  readonly program: string
  readonly language: Language
  readonly source: string
  readonly object: string
  readonly dependencyFile: string | undefined
  /** Values of other options that may be paths: `list` of `-fsanitize-ignorelist=list`. */
  readonly values: readonly string[]
  /** The remaining options, excluding values passed as separate arguments. */
  readonly options: readonly string[]
  readonly toolchainOptions: readonly string[]
  /** The arguments without the options that produce the object and dependency file. */
  readonly preprocessWords: readonly string[]
  /** Whether all options are known to read and write no extra files (`SELF_CONTAINED_OPTION`). */
  readonly isPlain: boolean
  readonly hasDebugInfo: boolean
  /** `fixed`: the command sets colours. `addable`: a colour option can be added. `recorded`: adding one would change the output. */
  readonly colour: 'fixed' | 'addable' | 'recorded'
  /** Why this command line must be compiled locally, if it must. */
  readonly localReason: string | undefined
}

const COMPILER = /^(?:.+-)?(?:cc|gcc|clang|[cg]\+\+|clang\+\+)(?:-\d+(?:\.\d+)*)?$/
const CXX_COMPILER = /\+\+(?:-[\d.]+)?$/
const CXX_SOURCE = /\.(?:cc|cp|cxx|cpp|CPP|c\+\+|C)$/
/** Options that stop the compiler before it produces an object. */
const STOPS_EARLY = /^-(?:[ES]|MM?|###)$/
/** Matches the feature probes of configure, CMake and Meson, which are small and may be expected to fail. */
const TRIAL = /(?:^|\/)(?:conftest\.|CMakeFiles\/(?:CMakeTmp|CMakeScratch)\/|meson-private\/)/

export const isCompiler = (program: string): boolean => COMPILER.test(basename(program))

interface Option {
  /** The option name; empty for a source file. */
  readonly name: string
  readonly value: string | undefined
  /** The arguments that pass this option to the compiler driver. */
  readonly words: readonly string[]
}

const valuesIn = (all: readonly Option[], ...names: readonly string[]): string[] =>
  all.flatMap(({ name, value }) => (value !== undefined && names.includes(name) ? [value] : []))

const headerOptionsIn = (all: readonly Option[]): HeaderOptions => ({
  includeDirectories: valuesIn(all, '-I', '-iquote'),
  systemDirectories: valuesIn(all, '-isystem', '-idirafter'),
  forced: valuesIn(all, '-include', '-imacros'),
  defines: valuesIn(all, '-D'),
})

/** Extracts the header options from any command line that accepts compiler options. */
export const readHeaderOptions = (words: readonly string[]): HeaderOptions =>
  headerOptionsIn(optionsOf(words))

/** Parses a compile to an object file. Returns undefined for other commands, such as links, probes and `-E`. */
export function parseCompileCommand(
  words: readonly string[],
  cwd: string,
): CompileCommand | undefined {
  const [program = '', ...rest] = words
  if (!isCompiler(program)) return undefined
  const all = optionsOf(rest)
  const valuesOf = (name: string): string[] => valuesIn(all, name)
  const has = (pattern: RegExp): boolean => all.some(({ name }) => pattern.test(name))
  if (!has(/^-c$/) || has(STOPS_EARLY)) return undefined
  // An operand that is not a source may be the value of an unknown option.
  let given: string | undefined
  const operands = all.flatMap(({ name, value = '' }) => {
    if (name === '-x') given = value
    if (name !== '') return []
    return [{ word: value, language: languageOf(given, value, program) }]
  })
  const main = operands.findLast((one) => one.language !== undefined)
  if (main?.language === undefined) return undefined
  const { word: source, language } = main
  const extra = operands.find((one) => one !== main)
  const object = valuesOf('-o').at(-1) ?? `${basename(source).replace(/\.[^.]*$/, '')}.o`
  if (TRIAL.test(`${cwd}/${source}`)) return undefined
  if ([source, object].some((path) => /^(?:-?$|\/dev\/null$)/.test(path))) return undefined

  const others = all.filter(({ name }) => !PARSED.has(name))
  const special = others.filter(
    ({ name }) => !SELF_CONTAINED_OPTION.test(name) && !TOOLCHAIN_OPTION.test(name),
  )
  const dependencyFiles = valuesOf('-MF')
  const headerOptions = headerOptionsIn(all)
  const { includeDirectories, systemDirectories } = headerOptions
  const refused =
    others.find(({ name }) => LOCAL_ONLY_OPTION.test(name))?.name ??
    special.find(({ name }) => !REMOTABLE_OPTION.test(name))?.name ??
    // `-I-` (splits the search path) and sysroot-relative include directories force a local compile.
    [...includeDirectories, ...systemDirectories].find((path) =>
      /^(?:-$|=|\$SYSROOT)/.test(path),
    ) ??
    (new Set(dependencyFiles).size > 1 || dependencyFiles.includes('-') ? '-MF' : undefined)
  return {
    program,
    language,
    source,
    object,
    dependencyFile: has(/^-MM?D$/)
      ? (dependencyFiles[0] ?? `${object.replace(/\.[^./]*$/, '')}.d`)
      : undefined,
    ...headerOptions,
    values: special.flatMap(({ name, value = name }) => pathsIn(value)),
    options: others.map(({ name }) => name),
    toolchainOptions: others.flatMap((one) => (TOOLCHAIN_OPTION.test(one.name) ? one.words : [])),
    preprocessWords: all.flatMap((one) => (/^-(?:[co]$|M|fdeps-)/.test(one.name) ? [] : one.words)),
    isPlain: special.length === 0,
    hasDebugInfo: has(/^-g(?!0$)|^-Wa,.*-g/),
    colour: has(EXPLICIT_COLOUR_OPTION)
      ? 'fixed'
      : has(COLOUR_INCOMPATIBLE_OPTION)
        ? 'recorded'
        : 'addable',
    localReason:
      refused === undefined
        ? extra && `it has the further operand ${extra.word}`
        : `it has the option ${refused}`,
  }
}

/** Returns the possible paths in an option: its value, and PATH in a list such as `sarif:version=2,file=PATH`. */
const pathsIn = (option: string): string[] =>
  [/=(.+)$/s, /[:,]file=([^,]+)/].flatMap((pattern) => pattern.exec(option)?.[1] ?? [])

const PARSED: ReadonlySet<string> = new Set([
  ...['', '-c', '-o', '-x', '-D', '-U', '-I', '-iquote', '-isystem', '-idirafter'],
  ...['-include', '-imacros', '-MF', '-MT', '-MQ'],
])

/** Parses arguments into options. Those passed via `-Wp,`, `-Xpreprocessor` or `-Xclang` count as driver options. */
function optionsOf(words: readonly string[]): Option[] {
  const inner: { word: string; by: string | undefined }[] = []
  for (let at = 0; at < words.length; at += 1) {
    const word = words[at] ?? ''
    if (word === '-Xpreprocessor' || word === '-Xclang')
      inner.push({ word: words[(at += 1)] ?? '', by: word })
    else if (word.startsWith('-Wp,'))
      for (const part of word.split(',').slice(1)) inner.push({ word: part, by: '-Xpreprocessor' })
    else inner.push({ word, by: undefined })
  }
  const options: Option[] = []
  for (let at = 0; at < inner.length; at += 1) {
    const { word = '', by } = inner[at] ?? {}
    const next = (): string => inner[(at += 1)]?.word ?? ''
    const add = (name: string, value: string | undefined, own: readonly string[]): void =>
      void options.push({
        name,
        value,
        words: by === undefined ? own : own.flatMap((one) => [by, one]),
      })
    const [, joined, joinedValue] = JOINED_OPTION.exec(word) ?? []
    if (by === '-Xpreprocessor' && /^-MM?D$/.test(word)) {
      // When passed directly to the preprocessor, -MD and -MMD take a file name.
      add(word, undefined, [])
      add('-MF', next(), [])
    } else if (OPTION_WITH_VALUE.test(word) || word === '-include-pch') {
      const value = next()
      add(word, value, [word, value])
    } else if (joined !== undefined) add(joined.replace(/=$/, ''), joinedValue, [word])
    else if (word.startsWith('-') && word !== '-') add(word, undefined, [word])
    else add('', word, [word])
  }
  return options
}

function languageOf(
  given: string | undefined,
  source: string,
  program: string,
): Language | undefined {
  if (given === 'c' || given === 'c++' || given === 'assembler-with-cpp') return given
  if (given !== undefined && given !== 'none') return undefined
  if (CXX_SOURCE.test(source)) return 'c++'
  if (source.endsWith('.S')) return 'assembler-with-cpp'
  if (!source.endsWith('.c')) return undefined
  return CXX_COMPILER.test(program) ? 'c++' : 'c'
}
