/** Says whether mesh helped a build and what limited it, for the terminal and the dashboard. Pure. */
import { formatDuration, plural } from '../base/units.ts'
import { BuildWaits, type BuildReport, type BuildTiming } from '../wire/jobs/build-report.ts'
import { fallbackTotalOf } from '../wire/jobs/fallbacks.ts'
import { reportedGroupsOf } from './build.ts'
import { fallbackNote } from './fallbacks.ts'

/** Smaller differences are within the error of the estimate. */
const MARGIN = { ratio: 1.15, ms: 500 }
/** A shorter build needs no advice. */
const ADVICE_MS_MIN = 1_000

type Limit = keyof BuildWaits
type Outcomes = Pick<BuildReport, 'counts' | 'fallbacks' | 'checks' | 'tests'>

const LIMITS: Record<Limit, string> = {
  machine: 'this machine',
  steps: 'other local steps',
  link: 'the link to the mesh',
  workers: 'the workers',
  order: "the build's order",
  jobs: 'the job count',
}

export interface BuildAssessment {
  readonly effect: 'faster' | 'slower' | 'unclear' | 'unused'
  readonly summary: string
  readonly limit: Limit | null
  readonly advice: string | null
}

export interface TimeBar {
  readonly label: string
  readonly ms: number
  readonly text: string
}

/** The estimated waits say nothing about the mesh if most compiles that missed the caches fell back. */
const hasFallenBack = ({ counts, fallbacks }: Outcomes): boolean =>
  2 * fallbackTotalOf(fallbacks?.counts) > counts.remote + counts.local + counts.failed

/** Names the work of a build: `compile`, `check`, `test`, or `job` for a mix. */
function nounOf(outcomes: Outcomes | undefined): string {
  const groups = outcomes === undefined ? [] : reportedGroupsOf(outcomes)
  return groups.length > 1 ? 'job' : (groups[0]?.noun ?? 'compile')
}

export function assessBuild(timing: BuildTiming, outcomes?: Outcomes): BuildAssessment {
  const noun = nounOf(outcomes)
  if (outcomes !== undefined && hasFallenBack(outcomes)) {
    const advice = `${fallbackNote(outcomes.fallbacks?.counts)}. See mesh status.`
    return { ...effectOf(timing, noun), limit: null, advice }
  }
  const limit = limitsOf(timing)[0]?.limit ?? null
  const advice = limit && `Limited mostly by ${LIMITS[limit]}: ${adviceFor(limit, timing, noun)}`
  return { ...effectOf(timing, noun), limit, advice }
}

const exceeds = (ms: number, otherMs: number): boolean =>
  ms > otherMs * MARGIN.ratio && ms > otherMs + MARGIN.ms

function effectOf(timing: BuildTiming, noun: string): Pick<BuildAssessment, 'effect' | 'summary'> {
  const { elapsedMs, compileMs, untimed, estimatedAloneMs } = timing
  const { min, max } = estimatedAloneMs
  if (timing.wasBusy) {
    const summary = 'mesh cannot tell whether it helped: other programs kept this machine busy.'
    return { effect: 'unclear', summary }
  }
  if (untimed > 0) {
    const unknown = `the time of ${plural(untimed, noun)} is unknown`
    return { effect: 'unclear', summary: `mesh cannot tell whether it helped: ${unknown}.` }
  }
  if (exceeds(min, elapsedMs)) {
    const saved = rangeOf(min - elapsedMs, max - elapsedMs)
    return { effect: 'faster', summary: `mesh saved an estimated ${saved}.` }
  }
  if (exceeds(elapsedMs, max)) {
    const lost = rangeOf(elapsedMs - max, elapsedMs - min)
    return { effect: 'slower', summary: `mesh made this build slower by an estimated ${lost}.` }
  }
  if (compileMs.remote + compileMs.cached === 0)
    return { effect: 'unused', summary: `mesh did not help: every ${noun} ran on this machine.` }
  return { effect: 'unclear', summary: 'By this estimate, mesh made no clear difference.' }
}

function adviceFor(
  limit: Limit,
  { meshCpus = 0, localCpus, jobs, compileMs }: BuildTiming,
  noun: string,
): string {
  const [work, tools] =
    noun === 'compile' ? ['compiling', 'the compiler'] : ['work', 'its programs']
  const slowest = noun === 'test' ? 'tests' : 'files or remove dependencies between targets'
  const advice: Record<Limit, string> = {
    machine:
      compileMs.local > compileMs.remote + compileMs.cached
        ? `it did most of the ${work}. For the reasons, run mesh cc --stats.`
        : `it was busy with the inputs and results of ${noun}s, and with the build's other commands. Stop other programs, or use a machine with more than ${plural(localCpus, 'CPU')}.`,
    steps:
      'linking, scripts and commands that mesh cannot distribute. Shorten them; more workers will not help.',
    link: `${noun}s waited for transfers and round trips. A first build also uploads ${tools}; if it happens again, raise the job count or build nearer to the workers.`,
    workers: `this build or others occupied their ${plural(meshCpus, 'CPU')}, or some were offline. Add workers, or see mesh nodes.`,
    order: `too few ${noun}s were ready at once. ${jobs === undefined ? 'Check the job count (-j), and split' : 'Split'} the slowest ${slowest}.`,
    jobs: `only ${plural(jobs ?? 1, 'job')} could run at once. Raise -j or --jobs.`,
  }
  return advice[limit]
}

/** Returns the limits that held the build for at least a twentieth of its time, the longest first. */
function limitsOf({
  elapsedMs,
  estimatedWaitMs,
  wasBusy,
}: BuildTiming): { limit: Limit; ms: number }[] {
  if (estimatedWaitMs === undefined || elapsedMs < ADVICE_MS_MIN || wasBusy) return []
  return BuildWaits.keyof()
    .options.map((limit) => ({ limit, ms: estimatedWaitMs[limit] }))
    .filter(({ ms }) => ms >= elapsedMs / 20)
    .toSorted((a, b) => b.ms - a.ms)
}

const rangeOf = (minMs: number, maxMs: number): string =>
  [...new Set([minMs, maxMs].map(formatDuration))].join(' to ')

const barOf = (label: string, ms: number, text = formatDuration(ms)): TimeBar => ({
  label,
  ms,
  text,
})

export function timeBars(timing: BuildTiming, outcomes?: Outcomes): TimeBar[] {
  const noun = nounOf(outcomes)
  const { elapsedMs, compileMs, untimed, estimatedAloneMs } = timing
  const { remote, cached, local } = compileMs
  const { min, max } = estimatedAloneMs
  return [
    barOf('elapsed', elapsedMs),
    ...(untimed === 0 && !timing.wasBusy
      ? [barOf('without mesh', min, `${rangeOf(min, max)} (estimate)`)]
      : []),
    barOf(`${noun}s on workers`, remote),
    barOf(`${noun}s from caches`, cached, `${formatDuration(cached)} (estimate)`),
    barOf(`${noun}s run locally`, local),
  ].filter(({ ms }) => ms > 0)
}

export const limitBars = (timing: BuildTiming): TimeBar[] =>
  limitsOf(timing).map(({ limit, ms }) =>
    barOf(LIMITS[limit], ms, `${formatDuration(ms)} (estimate)`),
  )
