/** Predicts what submitting a graph would do now: which jobs are cache hits, and which would be built where. */
import type { Request, Step } from '../../../scheduler/state/model.ts'
import type { Event } from '../../../scheduler/state/events.ts'
import { customPathLookupsOfSteps, hostProgramsUsedBy } from '../../../scheduler/match/programs.ts'
import { checkGraph } from '../../../scheduler/state/check-request.ts'
import type { Requirement } from '../../../scheduler/state/requirement.ts'
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import { subtreeCpuCounts } from '../../../scheduler/tree/subtree-offer.ts'
import { makeRequest, sortTopologically } from '../../../scheduler/state/make-request.ts'
import type { ActionCache } from '../../../store/results/action-cache.ts'
import { PRIORITY_DEFAULT, type DryRun } from '../../../wire/api/api.ts'
import {
  inputEntriesOf,
  jobKey,
  type ResolvedDerivation,
  type Graph,
} from '../../../wire/jobs/derivation.ts'
import { resolveDerivation } from '../../../wire/jobs/derivation-fields.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import { requirementOf } from '../../../scheduler/match/requirements.ts'
import { graphOf } from '../../../scheduler/state/make-request.ts'
import { votesWantedBy } from '../../../scheduler/state/verification-history.ts'
import type { ActionResult } from '../../../wire/jobs/result.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'

/** Placeholder fields for a dry run's request. */
const NOBODY = {
  id: 'r-dryrun',
  user: '',
  entry: { peerId: '', name: '' },
  priority: PRIORITY_DEFAULT,
  keepGoing: false,
  noWait: false,
  submittedAtWall: 0,
}

type Made = Readonly<Record<string, Entry>>

async function cachedResult(
  { freshness }: Scheduler,
  actions: ActionCache,
  resolved: ResolvedDerivation,
  features: readonly string[],
): Promise<ActionResult | undefined> {
  const key = jobKey(resolved)
  for (const { result } of (await actions.resultsOf([key])).get(key) ?? []) {
    if (freshness.isFresh(result) && freshness.hasEnvironmentOf(resolved, features, result))
      return result
  }
  return undefined
}

/** Maximum number of node names listed per derivation; the rest are only counted. */
const NODES_NAMED_MAX = 20

/** Returns the programs that the graph's derivations need on their nodes. */
export function requiredProgramsOf(graph: Graph): Extract<Event, { type: 'programs' }> {
  const request = makeRequest({ ...NOBODY, graph }, 0)
  return {
    type: 'programs',
    names: hostProgramsUsedBy(request.steps.values()),
    searches: customPathLookupsOfSteps(request.steps.values()),
  }
}

/** Returns what the graph's first derivation requires of a node. Throws MESH0202-0211 for an invalid graph. */
export function firstRequirementOf(
  graph: Graph,
  asAccepted: (wire: RequestWire) => RequestWire,
): Requirement {
  checkGraph(graph)
  return requirementOf(
    makeRequest(asAccepted({ ...NOBODY, graph }), 0)
      .steps.values()
      .take(1),
  )
}

/** Returns whether an unfinished derivation matches no node. Faster than `dryRunRemaining`, which also checks the cache. */
export const mayBeUnsatisfiable = ({ explainer }: Scheduler, { steps }: Request): boolean =>
  steps
    .values()
    .some(
      (step) =>
        step.phase !== 'done' && explainer.viewOf(requirementOf([step])).possible.length === 0,
    )

export const EMPTY_DRY_RUN: DryRun = {
  derivations: [],
  criticalPath: [],
  criticalPathMs: null,
  toFetch: { count: 0, bytes: 0 },
  unsatisfiable: [],
  estimateMs: null,
}

export function dryRunRemaining(
  scheduler: Scheduler,
  request: Request,
  actions: ActionCache,
): Promise<DryRun> {
  const made = new Map<string, Made>()
  for (const { derivation, phase, outputs } of readSteps(request))
    if (phase === 'done' && outputs !== undefined) made.set(derivation.name, outputs)
  return dryRun(scheduler, { graph: graphOf(request), user: request.wire.user }, actions, made)
}

/**
 * Predicts the execution of a validated graph, in O(graph + requirement classes × nodes). Skips the derivations whose
 * outputs are in `made`.
 */
export async function dryRun(
  scheduler: Scheduler,
  { graph, user }: Pick<RequestWire, 'graph' | 'user'>,
  actions: ActionCache,
  made: ReadonlyMap<string, Made> = new Map(),
): Promise<DryRun> {
  const request = makeRequest({ ...NOBODY, graph, user }, 0)
  const known = new Map(made)
  const cached = new Set(made.keys())
  const derivations: DryRun['derivations'] = []
  const unsatisfiable: string[] = []
  let hints: readonly string[] = []
  let fetchCount = 0
  const steps = sortTopologically([...request.steps.values()])
  for (const step of steps) {
    const { derivation } = step
    if (made.has(derivation.name)) continue
    const resolved = resolveDerivation(derivation, (name, output) => known.get(name)?.[output])
    const result =
      resolved && (await cachedResult(scheduler, actions, resolved, derivation.needs.features))
    if (result !== undefined) known.set(derivation.name, result.outputs)
    const isCached =
      result !== undefined &&
      scheduler.state.comparisons.votesFor(result).length >= votesWantedBy(step)
    if (isCached) cached.add(derivation.name)
    let inputBytes = 0
    const entries = resolved === undefined ? [] : inputEntriesOf({ ...resolved, variants: [] })
    for (const entry of entries) if (entry.kind !== 'symlink') inputBytes += entry.size
    const requirement = requirementOf([step])
    const { possible, misfit } = scheduler.explainer.viewOf(requirement)
    const isHopeless = possible.length === 0 && !isCached
    if (isHopeless) unsatisfiable.push(derivation.name)
    if (isHopeless && hints.length === 0) hints = misfit?.hints ?? []
    const reason = isHopeless ? misfit?.text : undefined
    if (!isCached && derivation.fetch !== undefined) fetchCount += 1
    derivations.push({
      name: derivation.name,
      state: isCached ? 'cached' : resolved === undefined ? 'unknown' : 'build',
      nodes: possible.slice(0, NODES_NAMED_MAX).map((node) => node.record.name),
      nodeCount: possible.length,
      inputBytes,
      run: derivation.run,
      estimateMs: learntMs(scheduler, step) ?? null,
      ...(reason === undefined ? {} : { reason }),
    })
  }
  const path = criticalPath(scheduler, steps, cached)
  return {
    derivations,
    ...path,
    toFetch: { count: fetchCount, bytes: fetchCount === 0 ? 0 : null },
    unsatisfiable,
    ...(hints.length > 0 && { hints: [...hints] }),
    estimateMs: wholeMs(scheduler, steps, cached, path.criticalPathMs),
  }
}

/** Returns the step's estimated duration on a machine of speed 1; undefined without earlier runs. */
function learntMs({ state }: Scheduler, step: Step): number | undefined {
  const { durationMs, sampleCount } = state.estimates.of(step.derivation)
  return sampleCount === 0 ? undefined : durationMs
}

/** Returns the longest-running chain of uncached derivations, in build order. */
function criticalPath(
  scheduler: Scheduler,
  ordered: readonly Step[],
  cached: ReadonlySet<string>,
): { criticalPath: string[]; criticalPathMs: number | null } {
  interface Way {
    readonly ms: number
    readonly isLearnt: boolean
    readonly before: Step | undefined
  }
  const ways = new Map<Step, Way>()
  let last: Step | undefined
  for (const step of ordered) {
    let before: Step | undefined
    let way = { ms: 0, isLearnt: true }
    for (const dependency of step.dependencies) {
      const other = ways.get(dependency)
      if (other === undefined || other.ms <= way.ms) continue
      way = other
      before = dependency
    }
    const isCached = cached.has(step.derivation.name)
    const { durationMs, sampleCount } = scheduler.state.estimates.of(step.derivation)
    const ms = way.ms + (isCached ? 0 : durationMs)
    ways.set(step, { ms, before, isLearnt: way.isLearnt && (isCached || sampleCount > 0) })
    if (ms > (last === undefined ? 0 : (ways.get(last)?.ms ?? 0))) last = step
  }
  const names: string[] = []
  for (let step = last; step !== undefined; step = ways.get(step)?.before)
    if (!cached.has(step.derivation.name)) names.unshift(step.derivation.name)
  const way = last === undefined ? undefined : ways.get(last)
  return {
    criticalPath: names,
    criticalPathMs: way === undefined ? 0 : way.isLearnt ? Math.round(way.ms) : null,
  }
}

/** Estimates the total build time on the connected nodes if they were idle; null if any duration is unknown. */
function wholeMs(
  scheduler: Scheduler,
  steps: readonly Step[],
  cached: ReadonlySet<string>,
  criticalPathMs: number | null,
): number | null {
  if (criticalPathMs === null) return null
  let workMs = 0
  for (const step of steps) {
    if (cached.has(step.derivation.name)) continue
    const ms = learntMs(scheduler, step)
    if (ms === undefined) return null
    workMs += ms * step.derivation.needs.cpus.min
  }
  let cpus = 0
  for (const node of scheduler.nodes.values())
    if (node.connected && node.state === 'ready') cpus += subtreeCpuCounts(node).total * node.speed
  return Math.round(Math.max(criticalPathMs, workMs / Math.max(1, cpus)))
}
