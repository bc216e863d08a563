/** Chooses the test files that fit into a quick run. */
import { secondsOf } from './durations.ts'

/** On two cores, this CPU time takes about two minutes, with the bundling. */
export const BUDGET_SECONDS = 200
const SHORT_SECONDS = 10
const NAMED_MAX = 20

export interface QuickPlan {
  /** Most specific first. */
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
  return { chosen: [...chosen], leftOut: [...leftOut] }
}

/** The most specific short files run first, so that their failure waits for no daemon. The rest start longest first. */
export function stagesOf({ chosen }: QuickPlan, costOf = secondsOf): string[][] {
  const firstLong = chosen.findIndex((test) => costOf(test) > SHORT_SECONDS)
  const short = chosen.slice(0, firstLong < 0 ? undefined : firstLong)
  const rest = chosen.slice(short.length).toSorted((a, b) => costOf(b) - costOf(a))
  return [short, rest].filter((stage) => stage.length > 0)
}

export function describePlan({ leftOut }: QuickPlan): string {
  if (leftOut.length === 0) return 'All test files that were found for these changes have run.'
  const which = leftOut.length > NAMED_MAX ? `the ${NAMED_MAX} most specific` : 'them'
  const command = `npm test -- ${leftOut.slice(0, NAMED_MAX).join(' ')}`
  return `Test files left out for time: ${leftOut.length}. This runs ${which}:\n  ${command}`
}
