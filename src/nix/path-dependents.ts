/** Records which store paths a content was made from, and finds all that were made from some. Pure. */
import {
  MADE_FROM_PATHS_MAX,
  PATH_PREFIX_CHARS,
  type PathDecision,
} from '../wire/jobs/path-decisions.ts'
import type { Closure } from './closure.ts'
import { hashPartOfPath } from './store-path.ts'

const prefixOf = (path: string): string => hashPartOfPath(path).slice(0, PATH_PREFIX_CHARS)

/** Returns the paths of a closure that none of its other objects refers to. */
export function rootsOf(closure: Closure): string[] {
  const roots = new Set(closure.keys())
  for (const { path, references } of closure.values())
    for (const other of references) if (other !== path) roots.delete(other)
  return [...roots]
}

export function madeFromOf(
  path: string,
  sources: readonly string[],
): Pick<PathDecision, 'madeFrom'> {
  const prefixes = new Set(sources.filter((other) => other !== path).map(prefixOf))
  return prefixes.size === 0
    ? {}
    : { madeFrom: [...prefixes].slice(0, MADE_FROM_PATHS_MAX).join('') }
}

/** The edges from each path to those that were made from it. */
export class PathDependents {
  readonly #direct = new Map<string, string[]>()

  add({ path, madeFrom = '' }: Pick<PathDecision, 'path' | 'madeFrom'>): void {
    for (let at = 0; at < madeFrom.length; at += PATH_PREFIX_CHARS) {
      const prefix = madeFrom.slice(at, at + PATH_PREFIX_CHARS)
      const dependents = this.#direct.get(prefix)
      if (dependents === undefined) this.#direct.set(prefix, [path])
      else dependents.push(path)
    }
  }

  /** Returns the direct and indirect dependents, the nearest first, without `paths` themselves. */
  of(paths: Iterable<string>): string[] {
    const found = new Set(paths)
    const { size } = found
    // The set grows during iteration.
    for (const path of found)
      for (const one of this.#direct.get(prefixOf(path)) ?? []) found.add(one)
    return [...found].slice(size)
  }
}
