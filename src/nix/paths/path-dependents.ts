/** Records which store paths a content was made from, and finds all that were made from some. Pure. */
import {
  MADE_FROM_PATHS_MAX,
  PATH_PREFIX_CHARS,
  type PathDecision,
} from '../../wire/jobs/path-decisions.ts'
import type { Closure } from '../archives/closure.ts'
import { hashPartOfPath } from '../encoding/store-path.ts'

export const prefixOf = (path: string): string => hashPartOfPath(path).slice(0, PATH_PREFIX_CHARS)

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

/** The inputs of a derivation, as in `madeFrom`. */
export interface InputPrefixes {
  /** The outputs of other derivations. */
  readonly made: string
  readonly sources: string
}

function* prefixesIn(text: string): Generator<string> {
  for (let at = 0; at < text.length; at += PATH_PREFIX_CHARS)
    yield text.slice(at, at + PATH_PREFIX_CHARS)
}

function addEdges(edges: Map<string, string[]>, from: string, to: string): void {
  for (const prefix of prefixesIn(from)) {
    const targets = edges.get(prefix)
    if (targets === undefined) edges.set(prefix, [to])
    else targets.push(to)
  }
}

/**
 * The edges from each path to those that were made from it. The mesh has not seen the build of a supplied path, so that
 * one counts as made from all that its derivation needs, directly or not.
 */
export class PathDependents {
  readonly #inputsOf: (prefix: string) => InputPrefixes | undefined
  readonly #direct = new Map<string, string[]>()
  /** The supplied paths, by their prefixes. */
  readonly #supplied = new Map<string, string>()
  /** The edges between prefixes in the derivations below the supplied paths. */
  readonly #derived = new Map<string, string[]>()
  readonly #visited = new Set<string>()
  /** The prefixes among those whose derivations are unknown. */
  readonly #underived: string[] = []
  /** The paths of which some inputs are not recorded. */
  readonly #incomplete: string[] = []

  constructor(inputsOf: (prefix: string) => InputPrefixes | undefined) {
    this.#inputsOf = inputsOf
  }

  add({ path, madeFrom = '', origin }: Pick<PathDecision, 'path' | 'madeFrom' | 'origin'>): void {
    addEdges(this.#direct, madeFrom, path)
    if (madeFrom.length >= MADE_FROM_PATHS_MAX * PATH_PREFIX_CHARS) this.#incomplete.push(path)
    if (origin !== undefined && origin.kind !== 'supplied') return
    this.#supplied.set(prefixOf(path), path)
    const open = [prefixOf(path)]
    for (let prefix = open.pop(); prefix !== undefined; prefix = open.pop()) {
      if (this.#visited.has(prefix)) continue
      this.#visited.add(prefix)
      const inputs = this.#inputsOf(prefix)
      if (inputs === undefined) this.#underived.push(prefix)
      else addEdges(this.#derived, inputs.made + inputs.sources, prefix)
      for (const input of prefixesIn(inputs?.made ?? '')) open.push(input)
    }
  }

  /** Returns the direct and indirect dependents, the nearest first, without `paths` themselves. */
  of(paths: Iterable<string>): string[] {
    const found = new Set(paths)
    const { size } = found
    const passed = new Set<string>()
    // The set grows during iteration.
    for (const path of found) {
      const prefix = prefixOf(path)
      for (const one of this.#direct.get(prefix) ?? []) found.add(one)
      for (const one of this.#suppliedAbove([prefix], passed)) found.add(one)
    }
    return [...found].slice(size)
  }

  /** Returns the paths that may have been made from any other. */
  withUnknownInputs(): string[] {
    return [...this.#incomplete, ...this.#suppliedAbove(this.#underived, new Set())]
  }

  /** Yields the supplied paths among these and above them. It skips what is in `passed`, and adds to that. */
  *#suppliedAbove(prefixes: readonly string[], passed: Set<string>): Generator<string> {
    const open = [...prefixes]
    // The array grows during iteration.
    for (const prefix of open) {
      if (passed.has(prefix)) continue
      passed.add(prefix)
      const path = this.#supplied.get(prefix)
      if (path !== undefined) yield path
      for (const above of this.#derived.get(prefix) ?? []) open.push(above)
    }
  }
}
