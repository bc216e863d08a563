/** Reads a command line of gcc or clang: what it compiles, where it looks for headers, and what it writes. Pure. */
import { basename } from 'node:path'
import {
  FIXES_COLOUR,
  FORBIDS_COLOUR,
  JOINED,
  LOCAL,
  OF_TOOLCHAIN,
  PLAIN,
  SENDABLE,
  WITH_VALUE,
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
  /** All options but those above, without the values that are words of their own. */
  readonly options: readonly string[]
  readonly toolchainOptions: readonly string[]
  /** The words after the program without those that ask for the object and the dependency file. */
  readonly preprocessWords: readonly string[]
  /** Whether all options are plain ones (options.ts). */
  readonly isPlain: boolean
  readonly hasDebugInfo: boolean
  /** Whether colours depend on the terminal, and whether an option for them may be added without changing the object. */
  readonly colour: 'fixed' | 'addable' | 'recorded'
  /** Why the command line keeps the compile on this machine. */
  readonly localReason: string | undefined
}

const COMPILER = /^(?:.+-)?(?:cc|gcc|clang|[cg]\+\+|clang\+\+)(?:-\d+(?:\.\d+)*)?$/
const CXX_COMPILER = /\+\+(?:-[\d.]+)?$/
const CXX_SOURCE = /\.(?:cc|cp|cxx|cpp|CPP|c\+\+|C)$/
/** Options after which the compiler makes no object. */
const STOPS_EARLY = /^-(?:[ES]|MM?|###)$/
/** Sources by which build systems find out what the compiler can do: small, and expected to fail. */
const TRIAL = /(?:^|\/)(?:conftest\.|CMakeFiles\/(?:CMakeTmp|CMakeScratch)\/|meson-private\/)/

export const isCompiler = (program: string): boolean => COMPILER.test(basename(program))

interface Option {
  /** Empty for a source. */
  readonly name: string
  readonly value: string | undefined
  /** The words that say it to the driver. */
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

/** For any command that takes the options of a compiler. */
export const readHeaderOptions = (words: readonly string[]): HeaderOptions =>
  headerOptionsIn(optionsOf(words))

/** Undefined for anything but a compile to an object: links, trials of `configure`, `-E`. */
export function readCommand(words: readonly string[], cwd: string): CompileCommand | undefined {
  const [program = '', ...rest] = words
  if (!isCompiler(program)) return undefined
  const all = optionsOf(rest)
  const valuesOf = (name: string): string[] => valuesIn(all, name)
  const has = (pattern: RegExp): boolean => all.some(({ name }) => pattern.test(name))
  if (!has(/^-c$/) || has(STOPS_EARLY)) return undefined
  // An operand that is no source may be the value of an option that mesh does not know.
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
  const special = others.filter(({ name }) => !PLAIN.test(name) && !OF_TOOLCHAIN.test(name))
  const dependencyFiles = valuesOf('-MF')
  const headerOptions = headerOptionsIn(all)
  const { includeDirectories, systemDirectories } = headerOptions
  const refused =
    others.find(({ name }) => LOCAL.test(name))?.name ??
    special.find(({ name }) => !SENDABLE.test(name))?.name ??
    // These spellings mean a split of the search path, or a directory below the sysroot.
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
    toolchainOptions: others.flatMap((one) => (OF_TOOLCHAIN.test(one.name) ? one.words : [])),
    preprocessWords: all.flatMap((one) => (/^-(?:[co]$|M|fdeps-)/.test(one.name) ? [] : one.words)),
    isPlain: special.length === 0,
    hasDebugInfo: has(/^-g(?!0$)|^-Wa,.*-g/),
    colour: has(FIXES_COLOUR) ? 'fixed' : has(FORBIDS_COLOUR) ? 'recorded' : 'addable',
    localReason:
      refused === undefined
        ? extra && `it has the further operand ${extra.word}`
        : `it has the option ${refused}`,
  }
}

/** The value of an option, and the file in a list of settings such as `sarif:version=2,file=PATH`. */
const pathsIn = (option: string): string[] =>
  [/=(.+)$/s, /[:,]file=([^,]+)/].flatMap((pattern) => pattern.exec(option)?.[1] ?? [])

const PARSED: ReadonlySet<string> = new Set([
  ...['', '-c', '-o', '-x', '-D', '-U', '-I', '-iquote', '-isystem', '-idirafter'],
  ...['-include', '-imacros', '-MF', '-MT', '-MQ'],
])

/** Words for the preprocessor or for the front end of clang count like those for the driver. */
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
    const [, joined, joinedValue] = JOINED.exec(word) ?? []
    if (by === '-Xpreprocessor' && /^-MM?D$/.test(word)) {
      // For the preprocessor itself these options take the name of the file.
      add(word, undefined, [])
      add('-MF', next(), [])
    } else if (WITH_VALUE.test(word) || word === '-include-pch') {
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
