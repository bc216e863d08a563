/**
 * The files that a command of `mesh run` is sent without being told: those that it names, and what C sources among them
 * include. And, after a failure, what it was probably not sent.
 */
import { readdirSync, readFileSync, statSync, type Stats } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import { quote } from '../base/quote.ts'
import { segmentsOf } from './compose-tree.ts'

const C_SOURCE = /\.(?:[chmCHSM]|cc|hh|mm|cu|inl?|[ch]pp|[ch]xx|[ch]\+\+)$/
const INCLUDE = /^[ \t]*#[ \t]*(?:include|include_next|import)[ \t]*(["<])([^">\n]+)[">]/gm
/** Options that are followed by a directory, in the same word or in the next. */
const DIRECTORY_OPTION = /^(?:-I|-iquote|-isystem|-idirafter)(.*)$/
/** Further files are not looked for; the compiler then names what it misses. */
const INCLUDED_MAX = 10_000
const SOURCE_BYTES_MAX = 16 * 1024 * 1024

const BUILD_TOOL = /^(?:make|ninja|cargo|cmake|npm|meson|go|mvn|gradle)$/
/** What compilers, interpreters and shells say about a file that is not there. */
const MISSING =
  /No such file or directory|file not found|No module named|Cannot find (?:module|package)|Can't locate |cannot load such file/

/** Relative paths of files below `cwd`, each once. */
export function commandFiles(cwd: string, words: readonly string[]): string[] {
  const files = new Set(namedFiles(cwd, words))
  const directories = includeDirectories(words)
  // The set grows while it is gone through: headers include headers.
  for (const file of files) {
    if (files.size >= INCLUDED_MAX) break
    if (C_SOURCE.test(file))
      for (const included of includedFiles(cwd, file, directories)) files.add(included)
  }
  return [...files]
}

/** Words of the command that name a file below the working directory; the command itself only when it has a slash. */
function namedFiles(cwd: string, words: readonly string[]): string[] {
  return words.flatMap((word, at) => {
    const path = segmentsOf(word)?.join('/')
    if (path === undefined || path === '' || (at === 0 && !word.includes('/'))) return []
    return isFile(cwd, path) ? [path] : []
  })
}

function includeDirectories(words: readonly string[]): string[] {
  return words.flatMap((word, at) => {
    const directory = DIRECTORY_OPTION.exec(word)?.[1]
    return directory === undefined ? [] : [directory === '' ? (words[at + 1] ?? '') : directory]
  })
}

const includedFiles = (cwd: string, file: string, directories: readonly string[]): string[] =>
  includedPaths(cwd, file, directories).flatMap((path) => segmentsOf(path)?.join('/') ?? [])

/** Also those that are not below `cwd`. Conditions around an `#include` are not looked at: a file too many does no harm. */
function includedPaths(cwd: string, file: string, directories: readonly string[]): string[] {
  const path = join(cwd, file)
  if (statSync(path).size > SOURCE_BYTES_MAX) return []
  return [...readFileSync(path, 'latin1').matchAll(INCLUDE)].flatMap(([, quotation, name = '']) => {
    const places = quotation === '"' ? [dirname(file), ...directories] : directories
    const candidates = places.map((place) => normalize(join(place, name)))
    return candidates.find((candidate) => isFile(cwd, candidate)) ?? []
  })
}

/** A file that the command names or includes, and that cannot be sent: it is not below `cwd`. */
function fileAbove(cwd: string, words: readonly string[]): string | undefined {
  const directories = includeDirectories(words)
  const included = commandFiles(cwd, words)
    .filter((file) => C_SOURCE.test(file))
    .flatMap((file) => includedPaths(cwd, file, directories))
  return [...words.map((word) => normalize(word)), ...included].find(
    (path) => path.startsWith('../') && isFile(cwd, path),
  )
}

/** What a link leads to. Most words of a command are no paths, and fail in many ways: `s/a/b/` beside a file `s`. */
function statOf(cwd: string, path: string): Stats | undefined {
  try {
    return statSync(join(cwd, path), { throwIfNoEntry: false })
  } catch {
    return undefined
  }
}

const isFile = (cwd: string, path: string): boolean => statOf(cwd, path)?.isFile() === true

/** A hint for a failed command: the job was probably not given the files of this directory that it needs. */
export function missingInput(
  cwd: string,
  [program = '', ...words]: readonly string[],
  { inputs, stderr }: { readonly inputs: readonly string[]; readonly stderr: string },
): string | undefined {
  const isSent = (path: string): boolean => inputs.some((input) => isBelow(path, input))
  const directory = words.find((word) => {
    const path = segmentsOf(word)?.join('/')
    return path !== undefined && !isSent(path) && statOf(cwd, path)?.isDirectory()
  })
  if (directory !== undefined)
    return `the directory ${directory} was not sent: mesh run -i ${quote(directory)} -- ${program} …`
  if (inputs.length === 0 && BUILD_TOOL.test(program))
    return `no file of this directory was sent: mesh run -i . -- ${program} …`
  if (!MISSING.test(stderr)) return undefined
  const missed = stderr
    .split('\n')
    .flatMap((line) => (MISSING.test(line) ? line.split(/[\s:'"‘’]+/) : []))
  const output = namedFiles(cwd, [program, ...words]).find(
    (file) => !isSent(file) && missed.includes(file),
  )
  if (output !== undefined)
    return `${output} is an output, and so was not sent: mesh run -i ${quote(output)} -o ${quote(output)} -- ${program} …`
  const above = fileAbove(cwd, [program, ...words])
  if (above !== undefined)
    return `${above} was not sent: only files below the working directory are. Run the command from ${/^(?:\.\.\/)+/.exec(above)?.[0]}`
  const beside = namedFiles(cwd, [program, ...words])
    .map((file) => dirname(file))
    .find((place) =>
      readdirSync(join(cwd, place)).some((name) => !isSent(normalize(join(place, name)))),
    )
  return beside === undefined
    ? undefined
    : `only files that the command names were sent, not what is beside them: mesh run -i ${quote(beside)} -- ${program} …`
}

export const isBelow = (path: string, above: string): boolean =>
  above === '' || path === above || path.startsWith(`${above}/`)
