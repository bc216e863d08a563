/** Explains the cache misses of a Bazel build: finds the last run of each action, by any user, and compares the two. */
import { differencesOf, splitAction } from '../../../gateway/reapi/action-differences.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'
import type { Request, Step } from '../../../scheduler/state/model.ts'
import { shortName } from '../../../views/short-name.ts'
import type { ActionMiss, ActionMisses } from '../../../wire/api/misses.ts'
import { isRemoteAction } from '../../../wire/jobs/remote-action.ts'

const MISSES_MAX = 50
/** Bounds the time for which one query keeps the root's thread. */
const EARLIER_STEPS_MAX = 5_000

interface MissQuery {
  readonly request: Request
  /** Limits the answer to the job with this name. */
  readonly name: string | null
  /** All requests, newest first. */
  readonly history: readonly Request[]
  readonly mayRead: (request: Request) => boolean
  readonly readTree: Parameters<typeof differencesOf>[2]['readTree']
}

const isAction = ({ derivation, phase }: Step): boolean =>
  isRemoteAction(derivation) && phase !== 'cancelled'

/** A target has many actions of one kind, which differ in their outputs. */
const identityOf = ({ derivation }: Step): string =>
  [shortName(derivation.name), ...splitAction(derivation).outputs].join('\0')
const inAnyConfiguration = (identity: string): string =>
  identity.replaceAll(/(?<=bazel-out\/)[^/]+/g, '')

/** One repository has several URLs, so only their last segments are compared. */
const projectOf = ({ inParts }: Request): string | undefined =>
  inParts?.build?.details?.repository
    ?.replace(/(?:\.git)?\/?$/, '')
    .split(/[/:]/)
    .at(-1)

export async function explainMisses(query: MissQuery): Promise<ActionMisses> {
  const { request, name, mayRead, readTree } = query
  const missed = readSteps(request, (one) => one === (name ?? one))
    .filter((step) => isAction(step) && !step.cached && (step.job?.attempts.length ?? 0) > 0)
    .take(MISSES_MAX + 1)
    .toArray()
  const lastRuns = findLastRuns(missed, query)
  const explain = async (step: Step): Promise<ActionMiss> => {
    const { id: job, derivation } = step
    const miss = { job, name: derivation.name }
    const last = lastRuns.get(step)
    if (derivation.run.cache === false)
      return { ...miss, reasons: ['the client asked to skip the cache'] }
    if (last === undefined)
      return { ...miss, reasons: ['no recent build on the mesh had this action'] }
    const reasons = await differencesOf(last.derivation, derivation, {
      mayReadEarlier: mayRead(last.request),
      readTree,
    })
    const unchanged =
      last.phase === 'failed'
        ? 'nothing changed, but the last run failed'
        : 'nothing changed, but the last result was unfinished, evicted or built in another environment'
    const { id, user } = last.request.wire
    return {
      ...miss,
      earlier: { request: id, user },
      reasons: reasons.length > 0 ? reasons : [unchanged],
    }
  }
  return {
    actions: await Promise.all(missed.slice(0, MISSES_MAX).map(explain)),
    hasMore: missed.length > MISSES_MAX,
  }
}

/** A run in another configuration, as with `-c opt`, counts only if there is none in the same. */
function findLastRuns(
  missed: readonly Step[],
  { request, history }: MissQuery,
): Map<Step, Step | undefined> {
  const runs = new Map<string, Step>()
  const project = projectOf(request)
  let open = missed.map((step) => ({
    name: shortName(step.derivation.name),
    identity: identityOf(step),
  }))
  let budget = EARLIER_STEPS_MAX
  for (const earlier of history) {
    if (open.length === 0 || budget === 0) break
    if (
      earlier.seq >= request.seq ||
      (project !== undefined && (projectOf(earlier) ?? project) !== project)
    )
      continue
    const names = new Set(open.map(({ name }) => name))
    for (const step of readSteps(earlier, (one) => names.has(shortName(one))).take(budget)) {
      budget -= 1
      if (!isAction(step)) continue
      const identity = identityOf(step)
      for (const key of [identity, inAnyConfiguration(identity)])
        if (!runs.has(key)) runs.set(key, step)
    }
    open = open.filter(({ identity }) => !runs.has(identity))
  }
  return new Map(
    missed.map((step) => [
      step,
      runs.get(identityOf(step)) ?? runs.get(inAnyConfiguration(identityOf(step))),
    ]),
  )
}
