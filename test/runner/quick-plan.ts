/** Chooses the test files that fit into a quick run. */
import { secondsOf } from './durations.ts'

/** Three files run at once on two cores, so this sum of durations takes about two minutes, with the bundling. */
export const BUDGET_SECONDS = 270
/** A longer file starts first, or the run would end with it alone. */
const LONG_SECONDS = 100
const NAMED_MAX = 20

export interface QuickPlan {
  /** In the order of their start. */
  readonly chosen: readonly string[]
  readonly leftOut: readonly string[]
}

/** Takes tests in turn from the ranking of each changed file. The first of each is chosen even beyond the budget. */
export function planQuickRun(
  rankings: readonly (readonly string[])[],
  costOf = secondsOf,
): QuickPlan {
  const byRank = rankings.flatMap((tests) => [...tests.entries()]).toSorted(([a], [b]) => a - b)
  const [chosen, leftOut] = [new Set<string>(), new Set<string>()]
  let seconds = 0
  for (const [rank, test] of byRank) {
    if (chosen.has(test)) continue
    if (rank > 0 && seconds + costOf(test) > BUDGET_SECONDS) leftOut.add(test)
    else {
      chosen.add(test)
      seconds += costOf(test)
    }
  }
  const long = [...chosen].filter((test) => costOf(test) > LONG_SECONDS)
  return { chosen: [...new Set([...long, ...chosen])], leftOut: [...leftOut] }
}

export function describePlan({ leftOut }: QuickPlan): string {
  if (leftOut.length === 0) return 'All test files that were found for these changes have run.'
  const which = leftOut.length > NAMED_MAX ? `the ${NAMED_MAX} most specific` : 'them'
  const command = `npm test -- ${leftOut.slice(0, NAMED_MAX).join(' ')}`
  return `Test files left out for time: ${leftOut.length}. This runs ${which}:\n  ${command}`
}
