/** Reads a command line of gcc or clang: what it compiles, where it looks for headers, and what it writes. Pure. */
import { basename } from 'node:path'
import type { PathMapping } from '../../local/path-map.ts'
import { because, type UncachedReason } from '../../local/local-reason.ts'
import { sourceTypeOf, type SourceType } from './source-type.ts'
import {
  CONFIGURATION_OPTION,
  OUTPUT_OPTION,
  TOOLCHAIN_PATH_OPTION,
  EXPLICIT_COLOUR_OPTION,
  COLOUR_INCOMPATIBLE_OPTION,
  JOINED_OPTION,
  LOCAL_ONLY_OPTION,
  RECORDING_OPTION,
  TOOLCHAIN_OPTION,
  SELF_CONTAINED_OPTION,
  REMOTABLE_OPTION,
  OPTION_WITH_VALUE,
} from './options.ts'

/** `header` is a precompiled header, `scan` is gcc's scan for modules, and `none` is `-fsyntax-only`. */
type Output = 'object' | 'assembly' | 'header' | 'scan' | 'none'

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

export interface CompileCommand extends HeaderOptions, SourceType {
  readonly program: string
  readonly source: string
  readonly output: Output
  /** The path of the main output, whatever its kind. */
  readonly object: string
  readonly dependencyFile: string | undefined
  /** Values of other options that may be paths: `list` of `-fsanitize-ignorelist=list`. */
  readonly values: readonly string[]
  /** The subset of `values` that the compiler may read. */
  readonly inputValues: readonly string[]
  /** The paths at which clang looks for a precompiled header. */
  readonly precompiled: readonly string[]
  readonly plugins: readonly string[]
  /** The values of toolchain options that are paths. */
  readonly toolchainPaths: readonly string[]
  /** The values of `-B`. */
  readonly programPrefixes: readonly string[]
  /** The remaining options, excluding values passed as separate arguments. */
  readonly options: readonly string[]
  readonly toolchainOptions: readonly string[]
  /** The arguments without the options that produce the object and dependency file. */
  readonly preprocessWords: readonly string[]
  /** Whether all options are known to read and write no extra files (`SELF_CONTAINED_OPTION`). */
  readonly isPlain: boolean
  /** The first option that may read or write extra files. */
  readonly special: string | undefined
  readonly hasDebugInfo: boolean
  /** `fixed`: the command sets colours. `addable`: a colour option can be added. `recorded`: adding one would change the output. */
  readonly colour: 'fixed' | 'addable' | 'recorded'
  /** Why the original command must run, locally and uncached, if it must. */
  readonly uncachedReason: UncachedReason | undefined
}

export const COMPILER = /^(?:.+-)?(?:cc|gcc|clang|[cg]\+\+|clang\+\+)(?:-\d+(?:\.\d+)*)?$/
/** Options whose paths are only recorded, never opened. */
const RENAMES = /^-f\w+-(?:prefix-map|compilation-dir)\b/
/** Options whose values are keywords or labels. A file that happens to have such a name must not be uploaded. */
const NAMES_NO_INPUT =
  /^-(?:dump(?:base|base-ext)|main-file-name|object-file-name=.*|(?![^=]*(?:list|file|plugin|map|path|embed|instrument))[fgOR][^=]*=[^./]*)$/
const IN_SYSROOT = /^(?:=|\$SYSROOT)/
/** Matches the feature probes of configure, CMake, Meson, scons, waf and cgo, which are small and may be expected to fail. */
const TRIAL =
  /(?:^|\/)(?:conftest\.|\.sconf_temp\/|\.?conf_check_[\da-f]+\/|cgo-gcc-input-\d+|CMakeFiles\/(?:CMakeTmp|CMakeScratch|_CMakeLTOTest-\w+)\/|meson-private\/)/

export const isCompiler = (program: string): boolean => COMPILER.test(basename(program))

export const recordingOptionOf = ({ options }: CompileCommand): string | undefined =>
  options.find((option) => RECORDING_OPTION.test(option))

interface PrefixMapOption extends PathMapping {
  readonly option: string
  /** `debug`, `macro`, or `file` for both. */
  readonly kind: string
}

export const prefixMapsOf = ({ options }: CompileCommand): PrefixMapOption[] =>
  options.flatMap((option) => {
    const [, kind, from = '', to = ''] =
      /^-f(debug|file|macro)-prefix-map=([^=]*)=(.*)/s.exec(option) ?? []
    return kind === undefined ? [] : [{ option, kind, from, to }]
  })

interface Option {
  /** The option name; empty for a source file. */
  readonly name: string
  readonly value: string | undefined
  /** The arguments that pass this option to the compiler driver. */
  readonly words: readonly string[]
  /** Whether the option bypasses the driver through `-Xclang`. */
  readonly isInternal: boolean
}

const valuesIn = (all: readonly Option[], ...names: readonly string[]): string[] =>
  all.flatMap(({ name, value }) => (value !== undefined && names.includes(name) ? [value] : []))

const headerOptionsIn = (all: readonly Option[]): HeaderOptions => ({
  includeDirectories: valuesIn(all, '-I', '-iquote'),
  systemDirectories: valuesIn(all, '-isystem', '-idirafter'),
  forced: valuesIn(all, '-include', '--include', '-imacros'),
  defines: valuesIn(all, '-D'),
})

/** Extracts the header options from any command line that accepts compiler options. */
export const readHeaderOptions = (words: readonly string[]): HeaderOptions =>
  headerOptionsIn(optionsOf(words))

/** Returns a command line without its operands. */
export const optionWordsOf = (words: readonly string[]): string[] =>
  optionsOf(words).flatMap((one) => (one.name === '' ? [] : one.words))

/** Returns the options that decide which programs a driver runs and where it looks for headers. */
export const toolchainWordsOf = (words: readonly string[]): string[] =>
  optionsOf(words).flatMap((one) => (isOfToolchain(one) ? one.words : []))

/** Parses a compile. Returns undefined for other commands, such as links, probes and `-E`. */
export function parseCompileCommand(
  words: readonly string[],
  cwd: string,
): CompileCommand | undefined {
  const [program = '', ...rest] = words
  if (!isCompiler(program)) return undefined
  const all = optionsOf(rest)
  const valuesOf = (name: string): string[] => valuesIn(all, name)
  const has = (pattern: RegExp): boolean => all.some(({ name }) => pattern.test(name))
  // An operand that is not a source may be the value of an unknown option.
  let given: string | undefined
  const operands = all.flatMap(({ name, value = '' }) => {
    if (name === '-x') given = value
    if (name !== '') return []
    return [{ word: value, type: sourceTypeOf(given, value, program) }]
  })
  const main = operands.findLast((one) => one.type !== undefined)
  if (main?.type === undefined) return undefined
  const { word: source, type } = main
  const extra = operands.find((one) => one !== main)
  const output = outputOf(has, type.form === 'header' && extra === undefined)
  if (output === undefined) return undefined
  const object = valuesOf('-o').at(-1) ?? defaultOutputOf(source, output, has(/^-emit-llvm$/))
  if (TRIAL.test(`${cwd}/${source}`)) return undefined
  if ([source, object].some((path) => /^(?:-?$|\/dev\/null$)/.test(path))) return undefined

  const others = all.filter(({ name }) => !PARSED.has(name))
  const special = others.filter(
    (one) =>
      one.isInternal ||
      CONFIGURATION_OPTION.test(one.name) ||
      !(SELF_CONTAINED_OPTION.test(one.name) || isOfToolchain(one)),
  )
  const dependencyFiles = valuesOf('-MF')
  const headerOptions = headerOptionsIn(all)
  const refused =
    others.find(({ name }) => LOCAL_ONLY_OPTION.test(name))?.name ??
    special.find(({ name, isInternal }) => !isInternal && !REMOTABLE_OPTION.test(name))?.name ??
    (new Set(dependencyFiles).size > 1 || dependencyFiles.includes('-') ? '-MF' : undefined)
  const named = special.filter(
    ({ name }) => !CONFIGURATION_OPTION.test(name) && !RENAMES.test(name),
  )
  return {
    program,
    ...type,
    output,
    source,
    object,
    dependencyFile: has(/^-MM?D$/)
      ? (dependencyFiles[0] ?? `${object.replace(/\.[^./]*$/, '')}.d`)
      : undefined,
    ...headerOptions,
    includeDirectories: [...headerOptions.includeDirectories, ...dataDirectoriesIn(special)],
    values: named.flatMap(pathsIn),
    inputValues: named
      .filter(({ name }) => !OUTPUT_OPTION.test(name) && !NAMES_NO_INPUT.test(name))
      .flatMap(pathsIn),
    precompiled: all.flatMap(precompiledIn),
    plugins: special.flatMap(
      ({ name, value }) =>
        (name === '-load' ? value : /^-f(?:pass-)?plugin=(.+)$/s.exec(name)?.[1]) ?? [],
    ),
    toolchainPaths: others.flatMap(({ name, value = '' }) =>
      TOOLCHAIN_PATH_OPTION.test(name) ? [value] : [],
    ),
    programPrefixes: valuesOf('-B'),
    options: others.map(({ name }) => name),
    toolchainOptions: all.flatMap((one) => (isOfToolchain(one) ? one.words : [])),
    preprocessWords: all.flatMap((one) =>
      /^-(?:[coSP]$|M|fdeps-|emit-|fsyntax-only)/.test(one.name) || OUTPUT_OPTION.test(one.name)
        ? []
        : one.words,
    ),
    isPlain: special.length === 0 && output === 'object' && type.form === 'source',
    special: special[0]?.name,
    hasDebugInfo: has(/^-g(?!0$)|^-Wa,.*-g/),
    colour: has(EXPLICIT_COLOUR_OPTION)
      ? 'fixed'
      : has(COLOUR_INCOMPATIBLE_OPTION)
        ? 'recorded'
        : 'addable',
    uncachedReason:
      refused === undefined
        ? extra && because('furtherOperand', extra.word)
        : because('option', refused),
  }
}

function outputOf(has: (pattern: RegExp) => boolean, isHeader: boolean): Output | undefined {
  if (has(/^-(?:MM?|###)$/)) return undefined
  if (has(/^-E$/)) return has(/^-fdeps-file=/) && has(/^-o$/) ? 'scan' : undefined
  if (has(/^-fsyntax-only$/)) return 'none'
  if (has(/^-S$/)) return isHeader ? undefined : 'assembly'
  if (isHeader) return 'header'
  if (!has(/^-c$/)) return undefined
  return has(/^-emit-pch$/) ? 'header' : 'object'
}

function defaultOutputOf(source: string, output: Output, isLlvm: boolean): string {
  if (output === 'header') return `${source}.gch`
  const [text, binary] = isLlvm ? ['ll', 'bc'] : ['s', 'o']
  return `${basename(source).replace(/\.[^.]*$/, '')}.${output === 'assembly' ? text : binary}`
}

/** Include directories within the sysroot count as toolchain options, so that the compiler resolves them. */
const isOfToolchain = ({ name, value = '', isInternal }: Option): boolean =>
  (TOOLCHAIN_OPTION.test(name) && !(isInternal && name.startsWith('-m'))) ||
  (IN_SYSROOT.test(value) && /^-(?:I|isystem|iquote|idirafter)$/.test(name))

/** Returns the possible paths in an option: its value, and the items of a list such as `sarif:version=2,file=PATH`. */
function pathsIn({ name, value }: Option): string[] {
  const items = (value === undefined ? [name] : [name, value]).flatMap((one) => [
    one,
    ...one.split(','),
  ])
  const paths = items.flatMap((item) => [
    item.replace(/^@/, ''),
    item.slice(item.indexOf('=') + 1),
    item.slice(item.lastIndexOf('=') + 1),
  ])
  return [...new Set(paths)].filter((path) => /^[^-]/.test(path))
}

/** Returns the directories that are searched for `#embed` and by the assembler. */
function dataDirectoriesIn(options: readonly Option[]): string[] {
  const forAssembler = options.flatMap(({ name, value = '' }) =>
    name === '-Xassembler' ? [value] : name.startsWith('-Wa,') ? name.split(',').slice(1) : [],
  )
  return [
    ...valuesIn(optionsOf(forAssembler), '-I'),
    ...options.flatMap(({ name }) => /^--embed-dir=(.+)$/s.exec(name)?.[1] ?? []),
  ]
}

function precompiledIn({ name, value = '', isInternal }: Option): string[] {
  if (name === '-include-pch') return [value]
  return /^--?include$/.test(name) && !isInternal ? [`${value}.pch`, `${value}.gch`] : []
}

const PARSED: ReadonlySet<string> = new Set([
  ...['', '-c', '-o', '-x', '-D', '-U', '-I', '-iquote', '-isystem', '-idirafter'],
  ...['-include', '--include', '-imacros', '-MF', '-MT', '-MQ'],
])

/** Parses arguments into options. Those passed via `-Wp,`, `-Xpreprocessor` or `-Xclang` count as driver options. */
function optionsOf(words: readonly string[]): Option[] {
  const inner: { word: string; by: string | undefined }[] = []
  for (let at = 0; at < words.length; at += 1) {
    const word = words[at] ?? ''
    if (word === '-Xpreprocessor' || word === '-Xclang')
      inner.push({ word: words[(at += 1)] ?? '', by: word })
    else if (word.startsWith('-Xclang='))
      inner.push({ word: word.slice('-Xclang='.length), by: '-Xclang' })
    else if (word.startsWith('-Wp,'))
      for (const item of word.split(',').slice(1)) inner.push({ word: item, by: '-Xpreprocessor' })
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
        isInternal: by === '-Xclang',
        words: by === undefined ? own : own.flatMap((one) => [by, one]),
      })
    const [, joined, joinedValue] = JOINED_OPTION.exec(word) ?? []
    // No source follows -Xclang, so a word without a dash is the value of the option before it.
    const hasInternalValue =
      by === '-Xclang' &&
      inner[at + 1]?.by === by &&
      (word.startsWith('-plugin-arg-') ||
        word === '-target-feature' ||
        inner[at + 1]?.word.startsWith('-') === false)
    if (by === '-Xpreprocessor' && /^-MM?D$/.test(word)) {
      // When passed directly to the preprocessor, -MD and -MMD take a file name.
      add(word, undefined, [])
      add('-MF', next(), [])
    } else if (OPTION_WITH_VALUE.test(word) || hasInternalValue) {
      const value = next()
      add(word, value, [word, value])
    } else if (joined !== undefined) add(joined.replace(/=$/, ''), joinedValue, [word])
    else if (word.startsWith('-') && word !== '-') add(word, undefined, [word])
    else add('', word, [word])
  }
  return options
}
