/**
 * Reads a command line of gcc or clang. A command that makes one object of one source of C or C++ is taken apart: the
 * preprocessor runs here, where all headers are, and what it gives can be compiled anywhere. Pure.
 *
 * Whatever is not known to be safe is left to this machine.
 */
import { basename } from 'node:path'
import { isSafeOption } from './safe-options.ts'

export interface Compilation {
  /** Preprocesses the source to its standard output, and writes the file with its dependencies if one is asked for. */
  readonly preprocess: readonly string[]
  /** Compiles the preprocessed source, without its name and that of the object. */
  readonly compile: readonly string[]
  /** The whole command, without what it makes of the source. */
  readonly reading: readonly string[]
  readonly source: string
  /** Headers that options include. */
  readonly forced: readonly string[]
  readonly object: string
}

const COMPILER = /^(?:.+-)?(?:cc|gcc|clang|[cg]\+\+|clang\+\+)(?:-\d+(?:\.\d+)*)?$/
const CXX_COMPILER = /\+\+(?:-[\d.]+)?$/
const C_SOURCE = /\.c$/
const CXX_SOURCE = /\.(?:cc|cp|cxx|cpp|CPP|c\+\+|C)$/

/** Options of the preprocessor, with a value in the same word or in the next. */
const OF_PREPROCESSOR = [
  '-D',
  '-U',
  '-I',
  '-A',
  '-isystem',
  '-iquote',
  '-idirafter',
  '-include',
  '-imacros',
  '-iprefix',
  '-iwithprefix',
  '-iwithprefixbefore',
  '-isysroot',
  '--sysroot',
]
/**
 * The same without a value, or with one in the same word. What the preprocessor gives is UTF-8, and what users see of the
 * messages comes from the compiler here.
 */
const SWITCH_OF_PREPROCESSOR =
  /^(?:-Wp(?:,-[DUI][^,]+)+|-nostdinc(?:\+\+)?|-undef|-finput-charset=.*|-f(?:no-)?(?:diagnostics-(?:color|urls|show-(?:option|caret))(?:=.*)?|color-diagnostics|message-length=.*))$/s
const FORCED = /^-i(?:nclude|macros)/
/** Options for a file with dependencies: those with a value, in the same word or in the next, and the others. */
const OF_DEPENDENCIES = ['-MF', '-MT', '-MQ']
const SWITCH_OF_DEPENDENCIES = /^(?:-Wp(?:,-M(?:M?D|[FTQ]),[^,]+|,-MP)+|-MM?D|-M[PG])$/s
/** Options of the compiler whose value is the next word. */
const WITH_VALUE = new Set(['--param', '-target'])
/** Dependencies that are no file: the preprocessor would print them into the source. */
const PRINTED = /(?:^|^-MF|,)(?:-|\/dev\/.*)$/
/** Sources by which build systems find out what the compiler can do: small, and expected to fail. */
const TRIAL = /(?:^|\/)(?:conftest\.|CMakeFiles\/(?:CMakeTmp|CMakeScratch)\/|meson-private\/)/

export const isCompiler = (program: string): boolean => COMPILER.test(basename(program))

/** Undefined for a command that has to run here. */
export function compilationOf(words: readonly string[], cwd: string): Compilation | undefined {
  const [compiler = '', ...rest] = withHeader(words)
  if (!isCompiler(compiler)) return undefined
  const name = basename(compiler)
  const ofPreprocessor: string[] = []
  const ofDependencies: string[] = []
  const ofCompiler: string[] = []
  const sources: string[] = []
  const forced: string[] = []
  let object: string | undefined
  let language: string | undefined
  let isCompiled = false
  for (let at = 0; at < rest.length; at += 1) {
    const word = rest[at] ?? ''
    if (word.startsWith('-o')) object = word === '-o' ? rest[(at += 1)] : word.slice(2)
    else if (word === '-c') isCompiled = true
    else if (word.startsWith('-x') && sources.length === 0) {
      language = word === '-x' ? (rest[(at += 1)] ?? '') : word.slice(2)
      ofPreprocessor.push('-x', language)
    } else if (word === '-include-pch') return undefined
    else if (SWITCH_OF_DEPENDENCIES.test(word)) ofDependencies.push(word)
    else if (SWITCH_OF_PREPROCESSOR.test(word)) ofPreprocessor.push(word)
    else if (OF_DEPENDENCIES.some((option) => word.startsWith(option))) {
      ofDependencies.push(word)
      if (OF_DEPENDENCIES.includes(word)) ofDependencies.push(rest[(at += 1)] ?? '')
    } else if (OF_PREPROCESSOR.some((option) => word.startsWith(option))) {
      ofPreprocessor.push(word)
      if (OF_PREPROCESSOR.includes(word)) ofPreprocessor.push(rest[(at += 1)] ?? '')
      if (FORCED.test(word)) forced.push(word.replace(FORCED, '') || (rest[at] ?? ''))
    } else if (WITH_VALUE.has(word)) ofCompiler.push(word, rest[(at += 1)] ?? '')
    else if (isSafeOption(word)) ofCompiler.push(word)
    else if (/^[-@]/.test(word)) return undefined
    else sources.push(word)
  }
  const [source] = sources
  if (!isCompiled || source === undefined || sources.length > 1) return undefined
  language ??= languageOf(source, name)
  if (language !== 'c' && language !== 'c++') return undefined
  if (TRIAL.test(`${cwd}/${source}`)) return undefined
  object ??= `${basename(source).replace(/\.[^.]*$/, '')}.o`
  if (object === '' || object === '-' || object.startsWith('/dev/')) return undefined
  if (ofDependencies.some((word) => PRINTED.test(word))) return undefined
  const options = [compiler, ...ofCompiler, ...ofPreprocessor]
  const isClang = name.includes('clang')
  return {
    preprocess: [
      ...(isClang ? options.flatMap(asText) : options),
      ...ofDependencies,
      ...namesOfDependencies(ofDependencies, { object, isClang }),
      '-E',
      source,
    ],
    compile: [
      compiler,
      ...ofCompiler,
      '-x',
      language === 'c' ? 'cpp-output' : 'c++-cpp-output',
      '-c',
    ],
    reading: [...options, source],
    source,
    forced,
    object,
  }
}

/**
 * cmake names a precompiled header to clang, then the header that it is made of. The preprocessor reads the second one, and
 * the object is the same.
 */
function withHeader(words: readonly string[]): readonly string[] {
  const at = words.indexOf('-include-pch') - 1
  const told = words.slice(at, at + 8)
  const isKnown = told[5] === '-include' && [0, 2, 4, 6].every((place) => told[place] === '-Xclang')
  return isKnown ? words.toSpliced(at, 8, '-include', told[7] ?? '') : words
}

/** clang takes the precompiled one for a header that is included by an option, and then gives nothing of it. */
const asText = (word: string): string[] =>
  word.startsWith('-include')
    ? ['-Xclang', '-include', '-Xclang', word.slice('-include'.length)].filter(Boolean)
    : [word]

function languageOf(source: string, compiler: string): string | undefined {
  if (CXX_SOURCE.test(source)) return 'c++'
  if (!C_SOURCE.test(source)) return undefined
  return CXX_COMPILER.test(compiler) ? 'c++' : 'c'
}

/** Options for the file with dependencies that a compiler derives from the name of the object: the preprocessor has none. */
function namesOfDependencies(
  words: readonly string[],
  { object, isClang }: { readonly object: string; readonly isClang: boolean },
): string[] {
  const isGiven = (option: RegExp): boolean => words.some((word) => option.test(word))
  // With -Wp alone, gcc names the target after the source, as its preprocessor does.
  if (!isGiven(isClang ? /^-(?:Wp,-)?MM?D\b/ : /^-MM?D$/)) return []
  return [
    ...(isGiven(/^-(?:MF|Wp,-MM?D,)/) ? [] : ['-MF', `${object.replace(/\.[^./]*$/, '')}.d`]),
    ...(isGiven(/^-(?:Wp,.*,-)?M[TQ]/) ? [] : ['-MQ', object]),
  ]
}

/**
 * Options by which debug information names the directory of this machine. gcc finds it in the preprocessed source, where
 * clang has none.
 */
export function placesOf(
  { compile }: Compilation,
  { compiler, cwd }: { readonly compiler: string; readonly cwd: string },
): readonly string[] {
  const isNeeded = compiler.includes('clang') && compile.some((word) => /^-g(?!0$)/.test(word))
  return isNeeded ? [`-fdebug-compilation-dir=${cwd}`] : []
}
