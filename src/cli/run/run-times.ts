/** Gives the job's copies the modification times of the files, which trees lack. */
import type { Stats } from 'node:fs'
import { basename, join } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { TrackedFiles } from '../../compile/testing/inputs/tracked-files.ts'
import { callsOn, type InputStats } from './run-modes.ts'
import { commandsOf } from './script-commands.ts'

const COMPARES_TIMES = /^(?:[gb]?make|ninja|samu|cmake|meson|cargo)$/

/** Returns calls of `mesh_touch TIME SECOND PATH...`. The seconds keep the order for a `touch` that takes no fractions. */
export function touchScript(stats: InputStats): string {
  const msOf = (stat: Stats | undefined): number => Math.max(0, stat?.mtimeMs ?? 0)
  const groups = [...Map.groupBy(stats.keys(), (path) => msOf(stats.get(path)))]
  let second = Infinity
  return groups
    .toSorted(([a], [b]) => b - a)
    .map(([ms, paths], at) => {
      second = Math.max(0, Math.min(Math.floor(ms / 1000), second - 1))
      const newest = at === 0 ? ' "$mesh_since"' : ''
      return callsOn(`mesh_touch ${(ms / 1000).toFixed(6)} ${second}${newest}`, paths)
    })
    .join('')
}

/**
 * Returns why a command needs the real times, and so cannot be cached: a build tool would take an old product for
 * current. Any file that git does not track may be one. An output file is none, since the script dates it back.
 */
export function whyTimesMatter(
  { cwd, env }: Context,
  words: readonly string[],
  readStats: () => InputStats,
  outputs: readonly string[],
): string | undefined {
  const tool = commandsOf(words)
    .flatMap((command) => command.words.map((word) => basename(word)))
    .find((name) => COMPARES_TIMES.test(name))
  if (tool === undefined) return undefined
  const tracked = new TrackedFiles(cwd, env)
  const [untracked] =
    readStats()
      .entries()
      .find(
        ([path, stat]) =>
          stat.isFile() && !outputs.includes(path) && !tracked.has({ path: join(cwd, path) }),
      ) ?? []
  return untracked && `${tool} may need the age of ${untracked}, which git does not track`
}
