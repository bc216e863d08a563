/** Chooses the directories that rustc records under fixed names, if the checkout asks for that. */
import { realpathSync } from 'node:fs'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { findCheckout, MAPPED_TOP, mappedTopOf, type PathMapping } from '../../local/path-map.ts'
import { buildDirectoryOf, isWithin } from './relocation.ts'
import { valuesOf, type RustCommand } from '../inputs/command.ts'

/** Under these options, other tools look for sources or side files by the paths that rustc records. */
const NEEDS_REAL_PATHS =
  /^-[CZ] (?:instrument-coverage|split-debuginfo|profile|sanitizer)(?==|$)(?!=(?:off|no?|false)$)/

export const findOptionWithRealPaths = ({ options }: RustCommand): string | undefined =>
  options.flatMap((option) => NEEDS_REAL_PATHS.exec(option.join(' ')) ?? [])[0]

/** `startedIn` is the directory of `mesh with`, since cargo compiles a dependency in its own. Throws MESH0002. */
export function remappingsOf(
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
  command: RustCommand,
  startedIn: string | undefined,
): PathMapping[] {
  if (valuesOf(command, '--remap-path-prefix').length > 0) return []
  if (findOptionWithRealPaths(command) !== undefined) return []
  const target = buildDirectoryOf(command)
  // The target directory comes first, since cargo may build a worktree below `startedIn`.
  const top = mappedTopOf(
    findCheckout(target) ?? findCheckout(startedIn ?? cwd) ?? findCheckout(cwd),
  )
  if (top === undefined) return []
  const { HOME = '', CARGO_HOME = `${HOME}/.cargo`, RUSTUP_HOME } = env
  // rustc applies the last option that matches.
  const all = [
    { from: RUSTUP_HOME, to: '/rustup' },
    { from: isWithin(target, top) ? undefined : target, to: '/target' },
    { from: top, to: MAPPED_TOP },
    { from: CARGO_HOME, to: '/cargo' },
  ]
  return all.flatMap(({ from, to }) => {
    const isUsable = from !== undefined && from !== '/' && from.startsWith('/')
    const isAroundTop = isUsable && from !== top && isWithin(top, from)
    return isUsable && !isAroundTop && ifAccessible(() => realpathSync.native(from))
      ? [{ from, to }]
      : []
  })
}
