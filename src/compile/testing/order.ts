/**
 * Finds the tests that share a file without a declared order, which mesh's job count may have swapped. The right order
 * is the one in which the harness runs one test at a time. Pure.
 */
import type { HarnessTest } from './harness/harness.ts'
import type { FileVersion, TestRunLine } from './list.ts'

/** Further pairs are found by a later run. */
export const PAIRS_MAX = 20_000

type Test = Pick<HarnessTest, 'dependsOn' | 'follows' | 'locks' | 'priority' | 'stage'>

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
  /** Whether the reader has seen other contents than in a run with one job. */
  readonly isSwapped: boolean
}

interface Run {
  readonly tests: readonly Test[]
  /** In the order in which they happened. */
  readonly lines: readonly TestRunLine[]
  /** The tests that have a verdict. */
  readonly judged: ReadonlySet<number>
  /** Returns the version that a file has now. */
  readonly versionNow: (seen: FileVersion) => FileVersion
}

type Write = NonNullable<TestRunLine['written']>[number] & Record<'id' | 'at', number>

/** The names in a directory count as one file, whose path ends with a slash. */
export const isListing = (path: string): boolean => path.endsWith('/')

const areEqual = (a: FileVersion, b: FileVersion): boolean =>
  a.identity === b.identity || (a.digest !== undefined && a.digest === b.digest)

/** Returns the write that has given a file the contents which it had at `at`, unless a local test has. */
function originOf(
  writes: readonly Write[],
  { identity }: FileVersion,
  at: number,
  mayPass: (write: Write) => boolean,
): Write | undefined {
  let sought = identity
  for (const write of writes.toReversed()) {
    if (write.at >= at || write.identity !== sought) continue
    if (write.sameAs === undefined || !mayPass(write)) return write
    sought = write.sameAs
  }
  return undefined
}

/** Returns at most PAIRS_MAX harmless races, and as many others. A repeated test counts by its first run. */
export function findRaces({ tests, lines, judged, versionNow }: Run): Race[] {
  const ranks = ranksOf(tests)
  const isFirst = (a: number, b: number): boolean => (ranks[a] ?? 0) < (ranks[b] ?? 0)
  const areOrdered = declaredOrderOf(tests, isFirst)
  const ends = new Map<number, TestRunLine & { readonly at: number }>()
  for (const [at, line] of lines.entries())
    if (line.ms !== undefined && !ends.has(line.id)) ends.set(line.id, { ...line, at })
  const writers = Map.groupBy(
    ends.values().flatMap(({ id, at, written = [] }) => written.map((one) => ({ ...one, id, at }))),
    ({ path }) => path,
  )
  const unobserved = [...judged].filter((id) => ends.get(id)?.read === undefined)
  const [harmless, harmful] = [new Map<string, Race>(), new Map<string, Race>()]
  const add = (race: Race): void => {
    const races = race.isSwapped ? harmful : harmless
    if (races.size < PAIRS_MAX && !areOrdered(race.reader, race.writer))
      races.set(`${race.reader} ${race.writer}`, race)
  }
  for (const { id: reader, at, read = [] } of ends.values()) {
    for (const seen of read) {
      const { path } = seen
      const known = writers.get(path) ?? []
      const origin = originOf(known, seen, at, ({ id }) => isFirst(reader, id))
      // Interpreters list directories all the time, so a later test's name in a listing is no swap.
      const isSwap = (write: Write): boolean =>
        isFirst(reader, write.id)
          ? write === origin && !isListing(path)
          : write.at >= at && !areEqual(write, seen)
      for (const write of known)
        add({ reader, writer: write.id, path, isGuess: false, isSwapped: isSwap(write) })
      if (known.some((one) => one.at >= at) || unobserved.length === 0) continue
      const now = versionNow(seen)
      if (now.identity === '' || now.identity === 'dir' || areEqual(now, seen)) continue
      for (const writer of unobserved)
        if (isFirst(writer, reader) && (ends.get(writer)?.at ?? Infinity) > at)
          add({ reader, writer, path, isGuess: true, isSwapped: true })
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
