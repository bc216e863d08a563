/**
 * The latest decisions about the contents of Nix store paths. The index of paths has all of them, but its last writes can
 * be lost with a leader, so the journal has these too.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { PathDecision } from '../../wire/jobs/path-decisions.ts'
import { STATISTICS_PER_RECORD_MAX, type JournalRecord } from '../../wire/work/journal-records.ts'

const JOURNALED_DECISIONS_MAX = 20_000
/** A record ends after this many characters in its decisions' lists of paths, well below the size limit of a record. */
const LISTED_CHARS_MAX = 1024 * 1024
const HASH_PART = /\/store\/(\w+)-/

export const hashPartOfDecision = ({ path }: PathDecision): string =>
  HASH_PART.exec(path)?.[1] ?? ''

export class RecentPathDecisions {
  readonly #byHash = new BoundedMap<string, PathDecision>(JOURNALED_DECISIONS_MAX)

  /** Looks a decision up by the hash part of its path. */
  find(hash: string): PathDecision | undefined {
    return this.#byHash.get(hash)
  }

  /** Returns all decisions, oldest first. */
  all(): PathDecision[] {
    return [...this.#byHash.values()]
  }

  add(decisions: readonly PathDecision[]): void {
    for (const one of decisions) this.#byHash.setNewest(hashPartOfDecision(one), one)
  }
}

/** Returns the journal records of these decisions. */
export function* recordsOfDecisions(
  decisions: readonly PathDecision[],
  atWall: number,
): Generator<JournalRecord> {
  let paths: PathDecision[] = []
  let chars = 0
  for (const [at, one] of decisions.entries()) {
    paths.push(one)
    chars += (one.madeFrom?.length ?? 0) + (one.object?.references.length ?? 0)
    const isFull = paths.length === STATISTICS_PER_RECORD_MAX || chars >= LISTED_CHARS_MAX
    if (!isFull && at < decisions.length - 1) continue
    yield { type: 'learnt', isFirst: false, estimates: [], usage: [], paths, atWall }
    ;[paths, chars] = [[], 0]
  }
}
