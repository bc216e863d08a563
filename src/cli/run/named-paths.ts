/**
 * Decides what `mesh run` sends: the paths of `-i`, the files that the command names, and the outputs that exist. A
 * command that names another directory is refused, since it could succeed on the worker with a wrong result.
 */
import { existsSync, globSync, readdirSync } from 'node:fs'
import { dirname, isAbsolute, join, relative, resolve } from 'node:path'
import { hasCode, MeshError } from '../../base/errors.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import { isStoreLink } from '../../client/outputs/store-links.ts'
import { segmentsOf } from '../../client/upload/compose-tree.ts'
import { readHeaderOptions } from '../../compile/cc/command/compile-command.ts'
import type { ProjectInputFinder } from '../../compile/cc/project-input-finder.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { inferInputFiles, isPathUnder, pathsIn, statOf } from './run-inputs.ts'
import { commandsOf, type SimpleCommand } from './script-commands.ts'

/** The paths of the options, relative to the working directory. Only omitted ones may lie outside it. */
export interface GivenPaths {
  readonly inputs: readonly string[]
  readonly outputs: readonly string[]
  readonly omitted: readonly string[]
}

/** Returns the paths to send, relative to `cwd`. Throws MESH0002. */
export function chooseInputs(
  cwd: string,
  words: readonly string[],
  { inputs: given, outputs, omitted }: GivenPaths,
  project: ProjectInputFinder,
): string[] {
  const commands = commandsOf(words)
  const named = commands.flatMap((command) => [
    ...inferInputFiles(cwd, command.words, given, project),
    ...inferInputFiles(cwd, ['', ...command.operands], given, project),
  ])
  // A command may add to its output, whether or not it names it.
  const existing = outputs.filter((path) => {
    const stat = statOf(cwd, path)
    return (
      (stat?.isFile() === true || stat?.isDirectory() === true) && !isStoreLink(join(cwd, path))
    )
  })
  const isOmitted = (path: string): boolean => omitted.some((one) => isPathUnder(path, one))
  const inputs = [
    // A path that is both input and output may be missing on the first run.
    ...given.filter((path) => !outputs.includes(path) || existsSync(join(cwd, path))),
    // With `--omit .`, the files that the command names are still sent.
    ...[...named, ...existing].filter(
      (path) => !omitted.some((one) => one !== '' && isPathUnder(path, one)),
    ),
  ]
  const isSent = (path: string): boolean =>
    inputs.some((input) => isPathUnder(path, input)) ||
    (ifAccessible(() => readdirSync(join(cwd, path), { withFileTypes: true }))?.every(
      (below) =>
        inputs.includes(join(path, below.name)) ||
        (below.isDirectory() && isSent(join(path, below.name))),
    ) ??
      false)
  const changesDirectory = commands.some(({ words: [program] }) => program === 'cd')
  for (const command of commands) {
    for (const word of directoriesOf(cwd, command, project)) {
      const path = relative(cwd, resolve(cwd, word))
      const isAbove = isPathUnder(path, '..')
      // An absolute path elsewhere is the worker's own, and after `cd` the parent may be an input.
      if (isAbove && (isAbsolute(word) || changesDirectory)) continue
      if (isAbove ? omitted.includes(path) : isOmitted(path)) continue
      if (isAbsolute(word) && cwd === '/') continue
      if (isAbove || isAbsolute(word)) throw unreachableError(word, path)
      if (outputs.includes(path) && isStoreLink(join(cwd, path))) continue
      if (!isSent(path)) throw notSentError(`the directory ${word}`, path)
      inputs.push(path)
    }
    for (const glob of command.globs.filter((one) => segmentsOf(one) !== undefined)) {
      const path = globSync(glob, { cwd }).find((one) => !isSent(one) && !isOmitted(one))
      const [fixed = ''] = glob.split(/[*?[{]/)
      if (path !== undefined) throw notSentError(`${path} by ${glob}`, dirname(`${fixed}x`))
    }
  }
  return inputs
}

/** Returns the directories that a command names, except those whose headers are sent one by one. */
function directoriesOf(
  cwd: string,
  { words, operands }: SimpleCommand,
  project: ProjectInputFinder,
): string[] {
  const found = [...pathsIn(words), ...operands].filter(
    (word) => word !== '' && statOf(isAbsolute(word) ? '/' : cwd, word)?.isDirectory() === true,
  )
  if (found.length === 0 || !hasSource(words, project)) return found
  const { includeDirectories, systemDirectories } = readHeaderOptions(words)
  for (const searched of [...includeDirectories, ...systemDirectories])
    if (found.includes(searched)) found.splice(found.indexOf(searched), 1)
  return found
}

function hasSource(words: readonly string[], project: ProjectInputFinder): boolean {
  try {
    return project.of(words).length > 0
  } catch (error) {
    // The user has then named the inputs with -i.
    if (hasCode(error, 'MESH0002')) return true
    throw error
  }
}

function notSentError(what: string, path: string): MeshError {
  const word = quoteIfNeeded(path || '.')
  return new MeshError('MESH0002', `the command names ${what}, which would not be sent`, {
    hints: [`to send it, add -i ${word}`, `to run the command without it, add --omit ${word}`],
  })
}

function unreachableError(word: string, path: string): MeshError {
  return new MeshError(
    'MESH0002',
    `the command names the directory ${word}, but a job gets only relative paths below the working directory`,
    {
      hints: [
        isAbsolute(word)
          ? `name it ${quoteIfNeeded(path || '.')}, and add -i ${quoteIfNeeded(path || '.')}`
          : 'run the command from a directory above it, and send it with -i',
        `to run the command without it, add --omit ${quoteIfNeeded(word)}`,
      ],
    },
  )
}
