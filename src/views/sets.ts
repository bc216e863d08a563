/** Describes the runs of a set and their packages. */
import { plural } from '../base/units.ts'
import type {
  Change,
  Changes,
  Comparison,
  OutcomeCounts,
  PackageCounts,
  PackageRow,
  RunSummary,
} from '../wire/api/sets.ts'

export const CHANGE_KINDS = [
  ['newlyFailing', 'newly failing', 'bad'],
  ['fixed', 'fixed', 'good'],
  ['stillFailing', 'still failing', 'warn'],
] as const satisfies readonly (readonly [keyof Changes, label: string, tone: string])[]

export const comparisonTitle = ({
  set,
  run,
  isBaseline,
}: Omit<Comparison, 'counts' | 'changes'>): string =>
  isBaseline ? `compared with run ${run} of ${set}` : `run ${run} of ${set}`

export function countsText({ total, succeeded, failed, blocked, unknown }: OutcomeCounts): string {
  const parts = [`${succeeded} succeeded`, `${failed} failed`, `${blocked} blocked by a failure`]
  if (unknown > 0) parts.push(`${unknown} without a verdict`)
  return `${plural(total, 'package')}: ${parts.join(', ')}`
}

/** For example `blocks 2, since run 1`; empty if there is nothing to say. */
export const changeNote = ({ blocks, since }: Change, kind: keyof Changes): string =>
  [
    ...(blocks > 0 ? [`blocks ${blocks}`] : []),
    ...(since === undefined ? [] : [`${kind === 'fixed' ? 'had failed ' : ''}since run ${since}`]),
  ].join(', ')

export function packageNote({
  cached,
  isIncomplete,
  failure,
  blocks,
  blockedBy,
}: PackageRow): string {
  if (blockedBy !== undefined) return `by ${blockedBy}`
  if (isIncomplete) return 'incomplete: it lacks inputs that failed'
  if (failure === undefined) return cached ? 'cache hit' : ''
  return `${blocks > 0 ? `blocks ${blocks}; ` : ''}${failure.code}: ${failure.message}`
}

export const brokenOf = ({ counts }: { readonly counts: PackageCounts }): number =>
  counts.failed + counts.blocked

/** Returns the row that stands for a run, or the last one with a log. `builds` has the newest first. */
export const buildInRun = (builds: readonly PackageRow[], run?: number): PackageRow | undefined =>
  builds.find((one) => (run === undefined ? one.log !== null : (one.run ?? 0) <= run))

/** A run is compared with this many before it, so that a set which has shrunk soon counts as whole again. */
const RECENT_RUNS = 10

/** Whether the run was cancelled, or had less than half as many packages as a recent one. */
function isPartialRun(run: RunSummary, at: number, runs: readonly RunSummary[]): boolean {
  const recent = runs.slice(Math.max(0, at - RECENT_RUNS), at)
  return (
    run.state === 'cancelled' || recent.some(({ counts }) => counts.total > 2 * run.counts.total)
  )
}

export const submittedAtWallOf = ({ endedAt, wallMs }: RunSummary): number =>
  Date.parse(endedAt) - wallMs

export const wholeRunsOf = (runs: readonly RunSummary[]): RunSummary[] =>
  runs.filter((run, at) => !isPartialRun(run, at, runs))

/**
 * Returns the first of the runs that make up the set's current state. A whole run lacks the packages of the newer requests
 * that ended before it, so their runs count too.
 */
export function firstCurrentRunOf(runs: readonly RunSummary[]): number | undefined {
  const whole = wholeRunsOf(runs).at(-1)
  return whole && runs.find((run) => submittedAtWallOf(run) >= submittedAtWallOf(whole))?.run
}
