/** Compares the packages of a run with their history. Pure. */
import {
  CHANGES_LISTED_MAX,
  type Change,
  type Changes,
  type PackageCounts,
} from '../../../wire/api/sets.ts'
import { verdictsOf, type BucketHistory } from './bucket-history.ts'
import type { RequestPackage } from './request-packages.ts'

const ranked = (changes: readonly Change[]): Change[] =>
  changes
    .toSorted((a, b) => b.blocks - a.blocks || (a.name < b.name ? -1 : 1))
    .slice(0, CHANGES_LISTED_MAX)

export class RunComparison {
  /** Whether any package has another outcome than in its last row. */
  hasNewOutcome = false
  readonly #outcomes = { succeeded: 0, failed: 0, blocked: 0, unknown: 0, newlyBlocked: 0 }
  readonly #changes: Changes = { newlyFailing: [], fixed: [], stillFailing: [] }
  readonly #dependencies = new Set<string>()
  readonly #newlyBlocking = new Set<string | undefined>()

  /** The failed dependencies that block a package which had succeeded, so that an earlier failure of theirs is over. */
  get renewed(): ReadonlySet<string> {
    return this.#dependencies.intersection(this.#newlyBlocking)
  }

  /** Takes the packages of one bucket, and returns those that count. */
  add(packages: readonly RequestPackage[], history: BucketHistory): RequestPackage[] {
    return packages.filter(({ build, isIncidental, isPartial }) => {
      const { name, version = null, outcome, blocks = 0, failure, blockedBy } = build
      const rows = history.rowsOf(name)
      const { firstFailure } = verdictsOf(rows)
      if (isIncidental && failure === undefined && firstFailure === undefined) return false
      const before = rows.findLast((row) => row.outcome !== 'unknown')
      const wasBroken = before !== undefined && before.outcome !== 'succeeded'
      if (isPartial && wasBroken && outcome === 'succeeded') return false
      this.#outcomes[outcome] += 1
      this.hasNewOutcome ||= outcome !== rows.at(-1)?.outcome
      if (isIncidental && outcome === 'failed') this.#dependencies.add(name)
      if (outcome === 'blocked' && !wasBroken) {
        this.#outcomes.newlyBlocked += 1
        if (before !== undefined) this.#newlyBlocking.add(blockedBy)
      }
      const change = { name, version, blocks, ...(firstFailure && { since: firstFailure.run }) }
      if (outcome === 'failed')
        this.#changes[firstFailure ? 'stillFailing' : 'newlyFailing'].push(change)
      else if (outcome === 'succeeded' && firstFailure) this.#changes.fixed.push(change)
      return true
    })
  }

  get result(): { counts: PackageCounts; changes: Changes } {
    const { renewed } = this
    const { again = [], stillFailing = [] } = Object.groupBy(this.#changes.stillFailing, (one) =>
      renewed.has(one.name) ? 'again' : 'stillFailing',
    )
    const newlyFailing = [
      ...this.#changes.newlyFailing,
      ...again.map(({ name, version, blocks }) => ({ name, version, blocks })),
    ]
    const { fixed } = this.#changes
    const { succeeded, failed, blocked, unknown } = this.#outcomes
    return {
      counts: {
        total: succeeded + failed + blocked + unknown,
        ...this.#outcomes,
        newlyFailing: newlyFailing.length,
        fixed: fixed.length,
        stillFailing: stillFailing.length,
      },
      changes: {
        newlyFailing: ranked(newlyFailing),
        fixed: ranked(fixed),
        stillFailing: ranked(stillFailing),
      },
    }
  }
}
