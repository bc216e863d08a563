/** What one side has built, and how two sides differ. */

export interface Registered {
  readonly narHash: string
  /** Sorted base names. */
  readonly references: readonly string[]
}

export interface Results {
  /** The valid outputs, by path. */
  readonly outputs: ReadonlyMap<string, Registered>
  /** A line for each build whose log reports tests, such as `acl-2.3.1: 6 PASS, 4 SKIP`. */
  readonly tests: readonly string[]
}

/** Counts the result lines of Automake's test drivers and of libaio's. Returns no line for a log without any. */
export function testCounts(name: string, log: string): string[] {
  const results =
    log.match(/^(X?PASS|X?FAIL|SKIP|ERROR)(?=: )|(?<= completed )(PASSED|FAILED|SKIPPED)/gm) ?? []
  const counts = [...Map.groupBy(results.toSorted(), (result) => result)].map(
    ([result, { length }]) => `${length} ${result}`,
  )
  return counts.length === 0 ? [] : [`${name}: ${counts.join(', ')}`]
}

/** Returns what is in `some` more often than in `others`. */
export function surplus(some: readonly string[], others: readonly string[]): string[] {
  const rest = [...others]
  return some.filter((one) => !rest.includes(one) || rest.splice(rest.indexOf(one), 1).length === 0)
}

export function verdictOn(daemon: Registered | undefined, mesh: Registered | undefined): string {
  if (daemon === undefined) return mesh ? 'only the mesh built it' : 'neither side built it'
  if (mesh === undefined) return 'only the daemon built it'
  const references = [
    ...surplus(daemon.references, mesh.references).map((name) => `-${name}`),
    ...surplus(mesh.references, daemon.references).map((name) => `+${name}`),
  ]
  if (references.length > 0) return `other references (${references.join(' ')})`
  return daemon.narHash === mesh.narHash ? 'equal' : 'other content'
}
