/**
 * Infers the inputs of a `mesh run` command: the files that it names, and the headers that C sources among them
 * include. After a failure, guesses which input was missing.
 */
import { readdirSync, statSync, type Stats } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import { quote } from '../../base/quote.ts'
import { segmentsOf } from '../../client/upload/compose-tree.ts'
import { ProjectFiles } from '../../compile/cc/project-files.ts'

const BUILD_TOOL = /^(?:make|ninja|cargo|cmake|npm|meson|go|mvn|gradle)$/
/** What compilers, interpreters and shells say about a file that is not there. */
const MISSING =
  /No such file or directory|file not found|No module named|Cannot find (?:module|package)|Can't locate |cannot load such file/

/** Relative paths of files below `cwd`, each once. Throws MESH0002 where the scan for headers fails and no input is `given`. */
export function commandFiles(
  cwd: string,
  words: readonly string[],
  given: readonly string[] = [],
  project = new ProjectFiles(cwd),
): string[] {
  return reachedFiles(cwd, words, given, project).filter((path) => !path.startsWith('../'))
}

/** Also included files that are not below `cwd`. */
function reachedFiles(
  cwd: string,
  words: readonly string[],
  given: readonly string[],
  project = new ProjectFiles(cwd),
): string[] {
  const named = namedFiles(cwd, words)
  try {
    return [...new Set([...named, ...project.of(words)])]
  } catch (error) {
    if (hasCode(error, 'MESH0002') && given.length > 0) return named
    throw error
  }
}

/** Words of the command that name a file below the working directory; the command itself only when it has a slash. */
function namedFiles(cwd: string, words: readonly string[]): string[] {
  return words.flatMap((word, at) => {
    const path = segmentsOf(word)?.join('/')
    if (path === undefined || path === '' || (at === 0 && !word.includes('/'))) return []
    return isFile(cwd, path) ? [path] : []
  })
}

/** A file that the command names or includes, and that cannot be sent: it is not below `cwd`. */
function fileAbove(
  cwd: string,
  words: readonly string[],
  given: readonly string[],
): string | undefined {
  return [...words.map((word) => normalize(word)), ...reachedFiles(cwd, words, given)].find(
    (path) => path.startsWith('../') && isFile(cwd, path),
  )
}

/** Undefined after any error. Most words of a command are no paths, and fail in many ways: `s/a/b/` beside a file `s`. */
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
  const above = fileAbove(cwd, [program, ...words], inputs)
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
