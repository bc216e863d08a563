/**
 * Moves the directories whose names rustc does not record to fixed paths in a job, so that checkouts and users share its
 * result. These are cargo's target directory, and each directory that `--remap-path-prefix` renames. Pure.
 */
import { dirname } from 'node:path'
import { commonDirectoryOf } from '../../local/path-map.ts'
import { searchPathOf, valuesOf, type RustCommand, type RustOption } from '../inputs/command.ts'

/** The beginning of all fixed paths. An output that contains it depends on where it was compiled. */
export const FIXED_PREFIX = '/.mesh-rust-'
export const FIXED_TARGET = `${FIXED_PREFIX}target`
/** Excludes the system's own directories, and names that would need quoting in options or JSON. */
const MOVABLE = /^(?!\/usr$|(?:\/usr)?\/(?:bin|etc|lib\w*)(?:\/|$))(?:\/[\p{L}\p{N}_.+@~ -]+)+$/u
const HAS_PATHS = /^(?:|--out-dir|--extern|--sysroot|-L) |^-C (?:linker|link-args?|profile-use)=/

export const isWithin = (path: string, directory: string): boolean =>
  `${path}/`.startsWith(`${directory}/`)

type Root = readonly [here: string, inJob: string]

export class RustRelocation {
  /** The first root that contains a path moves it. */
  readonly roots: readonly Root[]

  constructor(roots: readonly Root[] = []) {
    this.roots = roots
  }

  readonly toJob = (path: string): string => {
    const root = this.roots.find(([here]) => isWithin(path, here))
    return root === undefined ? path : root[1] + path.slice(root[0].length)
  }

  readonly toHere = (path: string): string => {
    const root = this.roots.find(([, inJob]) => isWithin(path, inJob))
    return root === undefined ? path : root[0] + path.slice(root[1].length)
  }

  optionsInJob(options: readonly RustOption[]): RustOption[] {
    let remapCount = 0
    return options.map((option) => {
      const [name, value = ''] = option
      if (HAS_PATHS.test(`${name} ${value}`))
        return [name, value.replaceAll(/(?<=^|[=,])\/[^=,]*/g, this.toJob)]
      if (name !== '--remap-path-prefix') return option
      const fixed = FIXED_PREFIX + String(remapCount++)
      const isMoved = this.roots.some(([, inJob]) => inJob === fixed)
      return isMoved ? [name, fixed + value.slice(value.lastIndexOf('='))] : option
    })
  }
}

/** Returns the directory that contains the outputs and all compiled dependencies, such as target/release. */
export function buildDirectoryOf(command: RustCommand): string {
  return commonDirectoryOf(dirname(command.outDirectory), ...searchPathOf(command, 'crates')) || '/'
}

export function relocationOf(
  command: RustCommand,
  {
    cwd,
    hasGenerated,
    isReal,
  }: {
    readonly cwd: string
    readonly hasGenerated: boolean
    readonly isReal: (path: string) => boolean
  },
): RustRelocation {
  // `-C rpath` records the way from the output to its libraries.
  if (valuesOf(command, '-C').some((one) => one.startsWith('rpath'))) return new RustRelocation()
  const isMovable = ([here]: Root): boolean => MOVABLE.test(here) && isReal(here)
  // rustc applies the last option that matches.
  const remapped = valuesOf(command, '--remap-path-prefix')
    .map((text, at): Root => [text.replace(/\/?=[^=]*$/, ''), FIXED_PREFIX + String(at)])
    .toReversed()
  // clippy looks for its configuration in all directories above the package.
  const mayMove =
    remapped.every(isMovable) &&
    !command.isClippy &&
    valuesOf(command, '--remap-path-scope').length === 0
  const target: Root = [buildDirectoryOf(command), FIXED_TARGET]
  const hasSources = hasGenerated || isWithin(cwd, target[0])
  return new RustRelocation([
    ...(!hasSources && isMovable(target) ? [target] : []),
    ...(mayMove ? remapped : []),
  ])
}
