/**
 * Decides whether a compile gives the same object in any directory. Such a compile runs below one fixed directory, so that
 * all checkouts of a project share its result. Any other runs at its real paths. Pure.
 */
import { dirname, normalize, resolve } from 'node:path'
import type { PrefixMap } from '../command/prefix-map.ts'
import { prefixMapsOf, recordingOptionOf, type CompileCommand } from '../command/compile-command.ts'
import type { FileNode } from '../../inputs/file-index.ts'
import { commonDirectoryOf, MAPPED_TOP, UNMAPPED, type Tie } from '../../local/path-map.ts'
import type { Inputs } from '../inputs/find-inputs.ts'
import type { Toolchain } from '../inputs/toolchain.ts'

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

/** A compile that must run at its real paths. `tie` names the cause for the user. */
interface Tied {
  readonly tie: string
}

interface Compile {
  readonly command: CompileCommand
  readonly words: readonly string[]
  readonly inputs: Inputs
  readonly toolchainNodes: ReadonlySet<FileNode>
  readonly toolchain: Pick<Toolchain, 'isClang' | 'major' | 'searchDirectories'>
}

/** Excludes the characters that need more than a backslash before a blank in dependency files, or that end an option. */
const MOVABLE = /^(?:\/[^\p{Cc}\\$#:="/\uFFFD]+)+$/u
const PATH_OPTION = /^-(?:[ILo]|M[FTQ]|i(?:quote|nclude|macros|system|dirafter)|Wp,-MM?D,)(?=\/)/
/** An older clang ignores the mapping in `__builtin_FILE`, or in the type names of lambdas. */
const CLANG_MAPS_SINCE: Readonly<Record<string, number>> = { c: 13, 'c++': 17 }
const IN_SOURCE = 'an absolute path in a source'
const OUTSIDE = 'a path that leaves the checkout'

/**
 * Returns how the compile moves, if it can, and what keeps other checkouts from sharing it. That is UNMAPPED if the
 * checkout's setting would help.
 */
export function placementOf(
  compile: Compile,
  prefixMap: PrefixMap | undefined,
): { readonly relocation: Relocation | undefined; readonly tie: Tie | undefined } {
  const { command, inputs } = compile
  const found = relocationOf(compile)
  const relocation = 'tie' in found ? undefined : found
  // Only the working directory has moved if the command names its source by a path outside.
  const source = resolve(inputs.cwd.path || '/', command.source)
  if (relocation !== undefined && isInside(source, relocation.base))
    return { relocation, tie: undefined }
  if (prefixMap !== undefined)
    return {
      relocation,
      tie: { text: prefixMap.obstacle ?? ('tie' in found ? found.tie : OUTSIDE) },
    }
  const top = commonDirectoryOf(highestOf(inputs) || '/', dirname(source))
  const options = [`-ffile-prefix-map=${top}=${MAPPED_TOP}`, ...command.options]
  const mapped = relocationOf({ ...compile, command: { ...command, options } })
  return { relocation, tie: 'tie' in mapped ? { text: mapped.tie } : UNMAPPED }
}

function relocationOf(compile: Compile): Relocation | Tied {
  const { command, words, inputs, toolchain } = compile
  const special = command.special ?? (toolchain.isClang ? recordingOptionOf(command) : undefined)
  if (special !== undefined) return { tie: `the option ${special.replace(/=.*/s, '')}` }
  if (!command.isPlain) return { tie: 'a precompiled header, or another kind of input or output' }
  if (inputs.hasAbsoluteName) return { tie: IN_SOURCE }
  const cwd = inputs.cwd.path
  const allMaps = prefixMapsOf(command)
  const maps = allMaps.filter(({ from }) => cwd.startsWith(from))
  // The other mappings lie within the outermost one, and so move with it.
  const [outermost] = maps.map(({ from }) => from).toSorted((a, b) => a.length - b.length)
  const base = outermost ?? highestOf(inputs)
  const isMapped = (what: string): boolean =>
    maps.some(({ kind, from }) => from === base && (kind === what || kind === 'file'))
  if (command.hasDebugInfo && !isMapped('debug')) return { tie: OUTSIDE }
  if (!MOVABLE.test(base) || !isInside(cwd, base))
    return { tie: base === '' ? OUTSIDE : "a special character in the checkout's path" }
  if (inputs.absoluteOrigins.some((path) => path.startsWith(base))) return { tie: IN_SOURCE }

  const mentions = words.filter((word) => word.includes(base) && !/^-f\w+-prefix-map=/.test(word))
  const isAbsolute = mentions.length > 0
  if (isAbsolute && !isMapped('macro')) return { tie: OUTSIDE }
  const { isClang, major } = toolchain
  if (isAbsolute && isClang && major < (CLANG_MAPS_SINCE[command.language] ?? Infinity))
    return { tie: `absolute paths, which clang ${major} does not map everywhere` }
  const isPath = (word: string): boolean =>
    isInside(word.replace(PATH_OPTION, ''), base) && word.indexOf(base) === word.lastIndexOf(base)
  const other =
    mentions.find((word) => !isPath(word)) ??
    // A job would compute with another `__FILE__`, even if its object does not contain that.
    allMaps.find(({ from, to }) => to.includes(base) || from.includes(base, 1))?.option ??
    // The compiler does not escape blanks in such a target.
    words.find((word, at) => {
      const isTarget = word.startsWith('-MT') && `${word}${words[at + 1]}`.includes(base)
      return isTarget && base.includes(' ')
    })
  if (other !== undefined) return { tie: `a path in ${other.replace(/[=/].*/s, '')}` }
  return findCrossing(compile, base) ?? { base, isAbsolute }
}

/** Finds an input or a path whose meaning would change if `base` moved. */
function findCrossing(
  { command, inputs, toolchain, toolchainNodes }: Compile,
  base: string,
): Tied | undefined {
  if (toolchainNodes.values().some(({ path }) => isInside(path, base)))
    return { tie: 'a compiler inside the checkout' }
  // gcc prints the real path of a system header if that is shorter. Only for an absolute path does a move not matter.
  const hasRelativeSystem = [...command.systemDirectories, ...toolchain.searchDirectories].some(
    (path) => !path.startsWith('/'),
  )
  if (hasRelativeSystem && inputs.systemDirectories.some(({ path }) => isInside(path, base)))
    return { tie: 'a relative path in -isystem' }
  for (const node of inputs.nodes) {
    const isInProject = isInside(node.path, base)
    // -ffile-prefix-map matches string prefixes, so it would also rewrite a sibling such as `proj2` next to `proj`.
    if (!isInProject && node.path.startsWith(base)) return { tie: OUTSIDE }
    if (node.kind === 'link') {
      const steps = stepsOf(node.parent.path, node.target ?? '')
      const target = steps.at(-1) ?? ''
      // `..` after a link to a directory would not lead where `stepsOf` assumes.
      const isSafe = isInProject
        ? node.target?.startsWith('/') === false &&
          steps.every((step) => isInside(step, base)) &&
          inputs.nodes.values().some((one) => one.kind === 'file' && one.path === target)
        : !isInside(target, base) && !isInside(base, target)
      if (!isSafe) return { tie: 'a symbolic link' }
    } else if (!isInProject && isInside(base, node.kind === 'dir' ? node.path : node.parent.path))
      return { tie: OUTSIDE }
  }
  const staysOnItsSide = ([from, path]: Inputs['escapes'][number]): boolean => {
    const isMapped = isInside(path, base)
    const steps = isMapped ? stepsOf(base, `.${path.slice(base.length)}`) : stepsOf(from.path, path)
    const startsInside = isMapped || (!path.startsWith('/') && isInside(from.path, base))
    return steps.every((step) => isInside(step, base) === startsInside)
  }
  return inputs.escapes.every(staysOnItsSide) ? undefined : { tie: OUTSIDE }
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
