/**
 * Infers the inputs of a `mesh run` command: the files that it names, and the headers that C sources among them
 * include. After a failure, guesses which input was missing.
 */
import { readdirSync, statSync, type Stats } from 'node:fs'
import { dirname, isAbsolute, join, normalize, relative } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import { quoteIfNeeded, shellQuote } from '../../base/quote.ts'
import { segmentsOf } from '../../client/upload/compose-tree.ts'
import { ProjectInputFinder } from '../../compile/cc/project-input-finder.ts'
import { commandsOf } from './script-commands.ts'

const BUILD_TOOL = /^(?:make|ninja|cargo|cmake|npm|meson|go|mvn|gradle)$/
/** Matches the "file not found" messages of compilers, interpreters and shells. */
const MISSING =
  /No such file|file not found|No module named|Cannot find (?:module|package)|Can't locate |cannot load such file/

/** Returns the files under `cwd` that the command uses. Throws MESH0002 if the header scan fails and `given` is empty. */
export function inferInputFiles(
  cwd: string,
  words: readonly string[],
  given: readonly string[] = [],
  project = new ProjectInputFinder(cwd),
): string[] {
  return reachedFiles(cwd, words, given, project).filter((path) => !path.startsWith('../'))
}

/** Returns the files that the command names or includes, even those outside `cwd`. */
function reachedFiles(
  cwd: string,
  words: readonly string[],
  given: readonly string[],
  project = new ProjectInputFinder(cwd),
): string[] {
  const named = namedFiles(cwd, words)
  try {
    return [...new Set([...named, ...project.of(words)])]
  } catch (error) {
    if (hasCode(error, 'MESH0002') && given.length > 0) return named
    throw error
  }
}

/**
 * Returns the parts of a command that may be paths: its arguments, and the values in `--name=VALUE`, `@VALUE`, `-IVALUE`,
 * `-LVALUE` and `-CVALUE`. The program counts only if it contains a slash.
 */
export const pathsIn = (words: readonly string[]): string[] =>
  words.flatMap((word, at) => {
    if (at === 0) return word.includes('/') ? [word] : []
    const [, value] = /^(?:-[ILC]|@|[\w-]+=)(.+)$/.exec(word) ?? []
    return value === undefined ? [word] : [word, value]
  })

/** Returns the files under `cwd` that the command names. */
function namedFiles(cwd: string, words: readonly string[]): string[] {
  return pathsIn(words).flatMap((word) => {
    const path = segmentsOf(word)?.join('/')
    return path !== undefined && isFile(cwd, path) ? [path] : []
  })
}

/** Returns a file that the command uses but that cannot be uploaded because it is outside `cwd`. */
function fileAbove(
  cwd: string,
  words: readonly string[],
  given: readonly string[],
): string | undefined {
  return [...words.map((word) => normalize(word)), ...reachedFiles(cwd, words, given)].find(
    (path) => path.startsWith('../') && isFile(cwd, path),
  )
}

/** Stats a path, ignoring all errors: most arguments are not paths and fail in many ways, such as `s/a/b/`. */
export function statOf(cwd: string, path: string): Stats | undefined {
  try {
    return statSync(join(cwd, path), { throwIfNoEntry: false })
  } catch {
    return undefined
  }
}

const isFile = (cwd: string, path: string): boolean => statOf(cwd, path)?.isFile() === true

/** Returns a hint for a failed command about local files that probably should have been inputs. */
export function missingInputHint(
  cwd: string,
  [program = '', ...words]: readonly string[],
  {
    inputs,
    outputs = [],
    stderr,
  }: {
    readonly inputs: readonly string[]
    readonly outputs?: readonly string[]
    readonly stderr: string
  },
): string | undefined {
  const isSent = (path: string): boolean => inputs.some((input) => isPathUnder(path, input))
  if (inputs.every((path) => outputs.includes(path)) && BUILD_TOOL.test(program))
    return `no file of this directory was sent: mesh run -i . -- ${program} …`
  if (!MISSING.test(stderr)) return undefined
  const above = fileAbove(cwd, [program, ...words], inputs)
  if (above !== undefined)
    return `${above} was not sent: only files below the working directory are. Run the command from ${/^(?:\.\.\/)+/.exec(above)?.[0]}`
  const named = commandsOf([program, ...words]).flatMap((one) => [
    ...pathsIn(one.words),
    ...one.operands,
  ])
  const absolute = named.find(
    (word) => isAbsolute(word) && stderr.includes(word) && isFile('/', word),
  )
  if (absolute !== undefined) {
    const path = relative(cwd, absolute)
    const advice = isPathUnder(path, '..')
      ? 'Run the command from a directory above it, with a relative path'
      : `Name it ${quoteIfNeeded(path)}`
    return `${absolute} was not sent: an absolute path is the worker's own. ${advice}`
  }
  const beside = namedFiles(cwd, [program, ...words])
    .map((file) => dirname(file))
    .find((place) =>
      readdirSync(join(cwd, place)).some((name) => !isSent(normalize(join(place, name)))),
    )
  return beside === undefined
    ? undefined
    : `only files that the command names were sent, not what is beside them: mesh run -i ${shellQuote(beside)} -- ${program} …`
}

export const isPathUnder = (path: string, above: string): boolean =>
  above === '' || path === above || path.startsWith(`${above}/`)
