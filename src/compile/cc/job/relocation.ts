/**
 * Decides whether a compile gives the same object in any directory. Such a compile runs below one fixed directory, so that
 * all checkouts of a project share its result. Any other runs at its real paths. Pure.
 */
import { dirname, normalize } from 'node:path'
import type { CompileCommand } from '../command/compile-command.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import type { Inputs } from '../inputs/find-inputs.ts'

/** Fixed path that replaces the project directory in jobs, so that checkouts share results. Unlikely in a source. */
export const CANONICAL_PROJECT_DIRECTORY = '/.mesh-project'

export interface Relocation {
  /** Real path of the directory that is mapped to CANONICAL_PROJECT_DIRECTORY. Paths outside it are unchanged. */
  readonly base: string
  /** Whether the command has absolute paths into the project, which diagnostics and the dependency file repeat. */
  readonly isAbsolute: boolean
}

export const isInside = (path: string, directory: string): boolean =>
  path.startsWith(directory) && (path.length === directory.length || path[directory.length] === '/')

export const toRelocatedPath = (path: string, relocation: Relocation | undefined): string =>
  relocation !== undefined && isInside(path, relocation.base)
    ? CANONICAL_PROJECT_DIRECTORY + path.slice(relocation.base.length)
    : path

export const fromRelocatedPath = (path: string, relocation: Relocation | undefined): string =>
  relocation !== undefined && isInside(path, CANONICAL_PROJECT_DIRECTORY)
    ? relocation.base + path.slice(CANONICAL_PROJECT_DIRECTORY.length)
    : path

interface Compile {
  readonly command: CompileCommand
  readonly words: readonly string[]
  readonly inputs: Inputs
  readonly toolchainNodes: ReadonlySet<FileNode>
  readonly isClang: boolean
}

export function relocationOf(compile: Compile): Relocation | undefined {
  const { command, words, inputs, toolchainNodes, isClang } = compile
  if (!command.isPlain || inputs.hasAbsoluteName) return undefined
  const cwd = inputs.cwd.path
  const maps = command.options.flatMap((option) => {
    const [, kind, from = ''] = /^-f(debug|file|macro)-prefix-map=([^=]*)=/.exec(option) ?? []
    return kind !== undefined && cwd.startsWith(from) ? [{ kind, from }] : []
  })
  const [map, ...more] = maps
  if (more.length > 0 || (command.hasDebugInfo && (map?.kind ?? 'macro') === 'macro'))
    return undefined
  const base = map?.from ?? highestOf(inputs)
  // Allow only path characters that compilers write to dependency files without escaping.
  if (!/^(?:\/[\w.+-]+)+$/.test(base) || !isInside(cwd, base)) return undefined

  const mentions = words.filter((word) => word.includes(base) && !/^-f\w+-prefix-map=/.test(word))
  const isAbsolute = mentions.length > 0
  // clang ignores -ffile-prefix-map in lambda type names and in the checksum of preprocessed assembly.
  const mapsAll = map?.kind === 'file' && !(isClang && command.language !== 'c')
  const isPath = (word: string): boolean =>
    isInside(word.replace(/^-(?:I|o|M[FTQ]|iquote|include|imacros)(?=\/)/, ''), base) &&
    word.indexOf(base) === word.lastIndexOf(base)
  if (isAbsolute && !(mapsAll && mentions.every(isPath))) return undefined
  if (command.options.some((one) => one.split(base).length > 2)) return undefined

  const crosses = (node: FileNode): boolean => {
    if (isInside(node.path, base)) return node.kind === 'link'
    // -ffile-prefix-map matches string prefixes, so it would also rewrite a sibling such as `proj2` next to `proj`.
    if (node.path.startsWith(base)) return true
    if (node.kind !== 'link')
      return isInside(base, node.kind === 'dir' ? node.path : node.parent.path)
    const target = lastOf(stepsOf(node.parent.path, node.target ?? ''))
    return isInside(target, base) || isInside(base, target)
  }
  const staysOnItsSide = ([from, path]: Inputs['escapes'][number]): boolean => {
    const isMapped = isInside(path, base)
    const steps = isMapped ? stepsOf(base, `.${path.slice(base.length)}`) : stepsOf(from.path, path)
    const startsInside = isMapped || (!path.startsWith('/') && isInside(from.path, base))
    return steps.every((step) => isInside(step, base) === startsInside)
  }
  const isSafe =
    // System headers must be outside the project: gcc prints their real path if shorter, which relocation could change.
    [...toolchainNodes, ...inputs.systemDirectories].every(({ path }) => !isInside(path, base)) &&
    !inputs.nodes.values().some(crosses) &&
    inputs.escapes.every(staysOnItsSide)
  return isSafe ? { base, isAbsolute } : undefined
}

/** The highest directory that relative paths lead to from the working directory. */
function highestOf({ cwd, escapes }: Inputs): string {
  let highest = cwd.path
  for (let before = ''; before !== highest;) {
    before = highest
    for (const [from, path] of escapes)
      if (!path.startsWith('/') && isInside(from.path, highest))
        for (const step of stepsOf(from.path, path)) if (isInside(highest, step)) highest = step
  }
  return highest
}

/** Returns the location after each component of a path, assuming no symlinks. The root is the empty string. */
function stepsOf(from: string, path: string): string[] {
  let here = path.startsWith('/') ? '/' : from || '/'
  return path.split('/').map((name) => {
    here = name === '..' ? dirname(here) : normalize(`${here}/${name}`).replace(/(?<=.)\/$/, '')
    return here === '/' ? '' : here
  })
}

const lastOf = (steps: readonly string[]): string => steps.at(-1) ?? ''
