/** The links among the outputs of `mesh run`. Only the command knows whether it replaces a link or writes through it. */
import { readlinkSync, realpathSync } from 'node:fs'
import { dirname, isAbsolute, join, relative } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import { isLink, isStoreLink } from '../../client/outputs/store-links.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import type { GivenPaths } from './named-paths.ts'
import { isPathUnder, statOf } from './run-inputs.ts'
import { callsOn, type InputStats } from './run-modes.ts'

export interface LinkedOutputs {
  /** The given outputs and the targets of `links`, outermost first. */
  readonly outputs: readonly string[]
  /** The outputs that the job gets as symbolic links. */
  readonly links: readonly string[]
}

/** Returns a path with its links resolved, relative to `cwd`. */
const realPathOf = (cwd: string, path: string): string | undefined =>
  ifAccessible(() => relative(realpathSync(cwd), realpathSync(join(cwd, path))) || '.')

/** `directories` are the outputs that the user has written with a final slash. Throws MESH0002. */
export function withLinkTargets(
  cwd: string,
  { outputs: given, omitted }: Omit<GivenPaths, 'inputs'>,
  directories: readonly string[],
): LinkedOutputs {
  const outputs = new Set(given)
  const links: string[] = []
  const hasPlainParent = (path: string): boolean =>
    (realPathOf(cwd, dirname(path)) ?? dirname(path)) === dirname(path)
  // The set grows in the loop, since a target may be a link too.
  for (const path of outputs) {
    const place = join(cwd, path)
    if (!isLink(place) || isStoreLink(place)) continue
    if (omitted.some((one) => one !== '' && isPathUnder(path, one))) continue
    const text = readlinkSync(place)
    const target = relative(cwd, join(cwd, dirname(path), text))
    const isBelow = !isAbsolute(text) && target !== '' && !isPathUnder(target, '..')
    const isSendable = isBelow && hasPlainParent(path) && hasPlainParent(target)
    const stat = statOf(cwd, path)
    if (isSendable && (stat !== undefined || outputs.has(target))) {
      links.push(path)
      outputs.add(target)
      continue
    }
    if (directories.includes(path) && stat?.isDirectory() === true) continue
    const word = quoteIfNeeded(path)
    const through = isSendable
      ? `add -o ${quoteIfNeeded(target)}`
      : stat?.isDirectory() === true
        ? `name it -o ${word}/`
        : 'name the target itself, from a directory above it'
    throw new MeshError(
      'MESH0002',
      `the output ${path} is a link to ${text}, which ${isSendable ? 'does not exist' : 'the job cannot have'}`,
      {
        hints: [
          `if the command writes through the link, ${through}`,
          `if it replaces the link, add --omit ${word}`,
        ],
      },
    )
  }
  const isBehindLink = (path: string): boolean => links.some((one) => path.startsWith(`${one}/`))
  return { outputs: [...outputs].filter((path) => !isBehindLink(path)).toSorted(), links }
}

/** Throws MESH0002 if an output exists behind a link in a sent directory, and the job would start without it. */
export function checkOutputsBehindLinks(
  cwd: string,
  { inputs, outputs, omitted }: GivenPaths,
): void {
  for (const path of outputs) {
    const real = realPathOf(cwd, path)
    if (real === undefined || omitted.some((one) => one !== '' && isPathUnder(path, one))) continue
    if (!isPathUnder(real, '..') && inputs.some((one) => isPathUnder(real, one))) continue
    for (let link = path; link !== '.'; link = dirname(link)) {
      const sent = inputs.find((one) => one !== link && isPathUnder(link, one))
      if (sent === undefined || !isLink(join(cwd, link)) || isStoreLink(join(cwd, link))) continue
      throw new MeshError(
        'MESH0002',
        `the output ${path} exists, but would not be sent: ${sent || '.'} is sent with ${link} as a link`,
        {
          hints: [
            `name the other parts of ${sent || '.'} with -i, in place of the whole`,
            `if the command does not read the output, add --omit ${quoteIfNeeded(path)}`,
          ],
        },
      )
    }
  }
}

/** Returns the calls that identify the job's copies of outputs with several hard links, to see which it writes in place. */
export function hardLinkScript(stats: InputStats, outputs: readonly string[]): string {
  const paths = [...stats].flatMap(([path, stat]) =>
    stat.isFile() && stat.nlink > 1 && outputs.some((one) => isPathUnder(path, one)) ? [path] : [],
  )
  // The script compares lines.
  return callsOn(
    "stat -c '%i %w|0 same %n//'",
    paths.filter((one) => !one.includes('\n')).toSorted(),
  )
}
