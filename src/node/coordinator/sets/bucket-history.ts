/**
 * The history of the packages whose names fall into one bucket of a set. Each run adds a chunk with the rows that have
 * changed, so a query for one package reads one bucket, and an unchanged package costs nothing. Pure.
 */
import { crc32 } from 'node:zlib'
import type { Build } from './request-packages.ts'

export const BUCKET_COUNT = 64
export const bucketOf = (name: string): number => crc32(name) % BUCKET_COUNT

export interface Row extends Build {
  readonly run: number
  /** Set for the failure of a dependency that was fixed since its last one, without a run that has built it. */
  readonly isNew?: true | undefined
}

/** A run without a chunk has all known packages, unchanged. */
export interface Chunk {
  readonly rows: readonly Row[]
  /** Which of the known packages the run had: only these, or all except these. */
  readonly only?: readonly string[] | undefined
  readonly without?: readonly string[] | undefined
}

export interface Verdicts {
  readonly lastSuccess: Row | undefined
  /** Set while the package is failing. A blocked or unknown build ends neither state. */
  readonly firstFailure: Row | undefined
}

export function verdictsOf(rows: readonly Row[]): Verdicts {
  const at = rows.findLastIndex(({ outcome }) => outcome === 'succeeded')
  const failures = rows.slice(at + 1).filter(({ outcome }) => outcome === 'failed')
  const firstFailure = failures.findLast(({ isNew }) => isNew) ?? failures[0]
  return { lastSuccess: rows[at], firstFailure }
}

/** A new failure has a new log, and a success that is no cache hit a new build. */
const isRepeated = (before: Row | undefined, build: Build): boolean =>
  before?.outcome === build.outcome &&
  before.version === build.version &&
  before.isIncomplete === build.isIncomplete &&
  before.key === build.key &&
  before.blockedBy === build.blockedBy &&
  build.failure === undefined &&
  (build.outcome !== 'succeeded' || build.cached === true)

function presenceIn({ only, without }: Partial<Chunk> = {}): (name: string) => boolean {
  const names = new Set(only ?? without)
  return (name) => names.has(name) === (only !== undefined)
}

export class BucketHistory {
  /** By run, in ascending order. */
  readonly #chunks: ReadonlyMap<number, Chunk>
  /** The rows of each package, oldest first. */
  readonly #rows = new Map<string, Row[]>()

  constructor(chunks: ReadonlyMap<number, Chunk>) {
    this.#chunks = chunks
    for (const { rows } of chunks.values())
      for (const row of rows) {
        const known = this.#rows.get(row.name)
        if (known === undefined) this.#rows.set(row.name, [row])
        // After a crash, a folded chunk may repeat the rows of those before it.
        else if (row.run > (known.at(-1)?.run ?? 0)) known.push(row)
      }
  }

  rowsOf(name: string): readonly Row[] {
    return this.#rows.get(name) ?? []
  }

  /** Returns the row that each package had in `run`, if one of the runs from `since` to that one had the package. */
  rowsAt(run: number, since = run): Row[] {
    const checks = Array.from({ length: run - since + 1 }, (_, at) =>
      presenceIn(this.#chunks.get(since + at)),
    )
    const isPresent = (name: string): boolean => checks.some((check) => check(name))
    return [...this.#rows].flatMap(
      ([name, rows]) =>
        (isPresent(name) ? rows.findLast((row) => row.run <= run) : undefined) ?? [],
    )
  }

  /** Returns the packages about which one of these runs has a verdict. */
  judgedIn(runs: readonly number[]): Set<string> {
    const rows = runs.values().flatMap((run) => this.rowsAt(run))
    return new Set(rows.filter(({ outcome }) => outcome !== 'unknown').map(({ name }) => name))
  }

  isChanged(build: Build): boolean {
    return !isRepeated(this.rowsOf(build.name).at(-1), build)
  }

  /** Returns the chunk of a new run, or undefined if it needs none. */
  chunkFor(names: readonly string[], rows: readonly Row[]): Chunk | undefined {
    const present = new Set(names)
    const without = [...this.#rows.keys().filter((name) => !present.has(name))]
    if (without.length === 0) return rows.length === 0 ? undefined : { rows }
    return without.length > names.length ? { rows, only: names } : { rows, without }
  }

  /**
   * Returns a chunk for the run `first` that replaces all up to it. A package keeps its last row and its verdicts, unless
   * none of the runs from `first` to `last` has it.
   */
  folded(first: number, last: number): Chunk {
    let gone = [...this.#rows.keys()]
    for (let run = last; run >= first && gone.length > 0; run -= 1) {
      const isPresent = presenceIn(this.#chunks.get(run))
      gone = gone.filter((name) => !isPresent(name))
    }
    const forgotten = new Set(gone)
    const rows = [...this.#rows].flatMap(([name, all]) => {
      const old = forgotten.has(name) ? [] : all.filter(({ run }) => run <= first)
      const kept = new Set([...Object.values(verdictsOf(old)), old.at(-1)])
      return old.filter((row) => kept.has(row))
    })
    return { ...this.#chunks.get(first), rows }
  }
}
