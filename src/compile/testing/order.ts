/**
 * Finds the tests that share a file without a declared order, which mesh's job count may have swapped. The right order
 * is the one in which the harness runs one test at a time. Pure.
 */
import type { HarnessTest } from './harness/harness.ts'
import { findItem, type View } from './inputs/layer.ts'
import type { TestRunLine } from './list.ts'
import type { Observation } from './observation.ts'

/** Further pairs are found by a later run. */
export const PAIRS_MAX = 20_000
/** Python checks its compiled modules against their sources, and the harnesses write their logs all the time. */
const NO_INPUT = /\/(?:__pycache__|Testing\/Temporary|meson-logs)(?:\/|$)/

type Test = Pick<HarnessTest, 'dependsOn' | 'follows' | 'locks' | 'priority' | 'stage'>

/** Returns what a test has taken from, and done to, the files that `isShared` accepts. */
export function fileUsesOf(
  view: View,
  { found, missed, written, overwritten, outputs }: Observation,
  isShared: (path: string) => boolean,
): Required<Pick<TestRunLine, 'read' | 'written'>> {
  const identityOf = (path: string): string => findItem(view, path)?.identity ?? ''
  const isFile = (path: string): boolean =>
    isShared(path) &&
    !NO_INPUT.test(path) &&
    (outputs.get(path)?.kind ?? identityOf(path)) !== 'dir'
  // A file that the test removes or makes anew is its scratch file, whoever else uses that name.
  const isRead = (path: string): boolean =>
    !written.has(path) || (outputs.has(path) && !overwritten.has(path) && !missed.has(path))
  const isChanged = (path: string): boolean => outputs.has(path) || identityOf(path) !== ''
  return {
    read: [...found.union(missed)]
      .filter((path) => isRead(path) && isFile(path))
      .map((path) => [path, identityOf(path)]),
    written: [...written.union(outputs)].filter((path) => isChanged(path) && isFile(path)),
  }
}

/** Returns the place of each test in a run with one job. */
export function ranksOf(tests: readonly Test[]): number[] {
  const priorityOf = (id: number): number => tests[id]?.priority ?? 0
  const ranks: number[] = []
  const entered = new Set<number>()
  const stack = [...tests.keys()].toSorted((a, b) => priorityOf(b) - priorityOf(a)).toReversed()
  for (let count = 0, id; (id = stack.pop()) !== undefined;)
    if (entered.has(id)) ranks[id] ??= count++
    else {
      entered.add(id)
      const before = tests[id]?.dependsOn?.filter((one) => !entered.has(one)) ?? []
      for (const one of [id, ...before.toReversed()]) stack.push(one)
    }
  return ranks
}

/** A test that reads a file of another one, and has no order with it. */
export interface Race {
  readonly reader: number
  readonly writer: number
  readonly path: string
  /** Whether the writer has run locally, and so is only one of those that may have written the file. */
  readonly isGuess: boolean
  /**
   * `none`: they ran in the right order. `early`: the reader ran too early, which another run repairs. `lasting`: the
   * file that it should have read is lost.
   */
  readonly harm: 'none' | 'early' | 'lasting'
}

interface Run {
  readonly tests: readonly Test[]
  /** In the order in which they happened. */
  readonly lines: readonly TestRunLine[]
  /** The tests that have a verdict. */
  readonly judged: ReadonlySet<number>
  /** Returns the identity of the file that is at a path now. */
  readonly identityAt: (path: string) => string | undefined
}

/** Returns at most PAIRS_MAX harmless races, and as many others. A repeated test counts by its first run. */
export function findRaces({ tests, lines, judged, identityAt }: Run): Race[] {
  const ranks = ranksOf(tests)
  const isFirst = (a: number, b: number): boolean => (ranks[a] ?? 0) < (ranks[b] ?? 0)
  const areOrdered = declaredOrderOf(tests, isFirst)
  const ends = new Map<number, TestRunLine & { readonly at: number }>()
  for (const [at, line] of lines.entries())
    if (line.ms !== undefined && !ends.has(line.id)) ends.set(line.id, { ...line, at })
  const writers = Map.groupBy(
    ends.values().flatMap(({ id, at, written = [] }) => written.map((path) => ({ path, id, at }))),
    ({ path }) => path,
  )
  const unobserved = [...judged].filter((id) => ends.get(id)?.read === undefined)
  const [harmless, harmful] = [new Map<string, Race>(), new Map<string, Race>()]
  const add = (race: Race): void => {
    const races = race.harm === 'none' ? harmless : harmful
    if (races.size < PAIRS_MAX && !areOrdered(race.reader, race.writer))
      races.set(`${race.reader} ${race.writer} ${race.harm}`, race)
  }
  for (const { id: reader, at, read = [], written } of ends.values()) {
    const own = new Set(written)
    for (const [path, identity] of read) {
      const known = writers.get(path) ?? []
      const ifEarly = own.has(path) ? 'lasting' : 'early'
      for (const { id: writer, at: writtenAt } of known) {
        const isRight = isFirst(writer, reader) === writtenAt < at
        const harm = isRight ? 'none' : writtenAt < at ? 'lasting' : ifEarly
        add({ reader, writer, path, isGuess: false, harm })
      }
      if (known.some((one) => one.at >= at) || unobserved.length === 0) continue
      const now = identityAt(path)
      if (now === undefined || now === identity || now === 'dir') continue
      for (const writer of unobserved)
        if (isFirst(writer, reader) && (ends.get(writer)?.at ?? Infinity) > at)
          add({ reader, writer, path, isGuess: true, harm: 'early' })
    }
  }
  return [...harmful.values(), ...harmless.values()]
}

/** A project that gives two tests one lock has accepted either order. */
function declaredOrderOf(
  tests: readonly Test[],
  isFirst: (a: number, b: number) => boolean,
): (a: number, b: number) => boolean {
  let last = { id: -1, before: new Set<number>() }
  const allBefore = (id: number): Set<number> => {
    if (last.id === id) return last.before
    // The set grows in the loop.
    const before = new Set([id])
    for (const one of before) {
      const { dependsOn = [], follows = [] } = tests[one] ?? {}
      for (const other of [...dependsOn, ...follows]) before.add(other)
    }
    return (last = { id, before }).before
  }
  return (a, b) =>
    tests[a]?.stage !== tests[b]?.stage ||
    tests[a]?.locks?.some((lock) => tests[b]?.locks?.includes(lock)) === true ||
    (isFirst(a, b) ? allBefore(b).has(a) : allBefore(a).has(b))
}
