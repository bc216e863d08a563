/** Orders source packages whose build dependencies may have cycles. */

/**
 * Visits each package and its dependencies, depth first, and drops each dependency that closes a cycle. Returns the
 * others by package, in the order in which the visits end, and the dropped ones as pairs of package and dependency.
 */
export function breakCycles(
  names: readonly string[],
  dependenciesOf: (name: string) => Iterable<string>,
): {
  readonly kept: ReadonlyMap<string, ReadonlySet<string>>
  readonly dropped: readonly (readonly [string, string])[]
} {
  const kept = new Map<string, Set<string>>()
  const dropped: [string, string][] = []
  const begun = new Set<string>()
  const visit = (name: string): void => {
    if (begun.has(name)) return
    begun.add(name)
    const own = new Set<string>()
    for (const dependency of new Set(dependenciesOf(name))) {
      visit(dependency)
      if (kept.has(dependency)) own.add(dependency)
      else dropped.push([name, dependency])
    }
    kept.set(name, own)
  }
  for (const name of names) visit(name)
  return { kept, dropped }
}
