/** Orders source packages whose build dependencies may have cycles. */

/** The first source package is built with a binary package of the second. */
export type Dependency = readonly [dependent: string, dependency: string]

/**
 * Keeps each dependency that closes no cycle with those before it. Returns the kept ones by their dependent, and the
 * cycle of each other one, which begins with that dependency's two packages.
 */
export function breakCycles(dependencies: readonly Dependency[]): {
  readonly kept: ReadonlyMap<string, ReadonlySet<string>>
  readonly cycles: readonly (readonly string[])[]
} {
  const kept = new Map<string, Set<string>>()
  const cycles = new Map<string, string[]>()
  for (const [dependent, dependency] of dependencies) {
    const paths = new Map([[dependency, [dependent, dependency]]])
    for (const [name, path] of paths)
      for (const next of kept.get(name) ?? [])
        if (!paths.has(next)) paths.set(next, [...path, next])
    const cycle = paths.get(dependent)
    if (cycle === undefined)
      kept.set(dependent, (kept.get(dependent) ?? new Set<string>()).add(dependency))
    else cycles.set(`${dependent} ${dependency}`, cycle)
  }
  return { kept, cycles: [...cycles.values()] }
}
