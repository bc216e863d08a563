/** Collects the scheduler data from which `expectedStart` estimates a job's start time. */
import type { EndTimeEstimator } from '../nodes/end-time-estimator.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { freeCapacityOf } from '../match/match.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { bestRelayOfferFor, unconfirmedGrantCount } from '../nodes/offers.ts'
import { expectedStart, type EtaJob, type EtaNode } from './eta.ts'
import type { QueueOrder } from './order.ts'
import type { Requirement } from '../state/requirement.ts'

/** Minimum number of measured durations before a never-built job is assumed to take the typical time. */
const OTHERS_MIN = 8
/** Maximum number of nodes considered. Ignoring the rest can only make the estimate later. */
const NODES_MAX = 10_000

export interface StartEstimate {
  /** Time until the expected start, in whole milliseconds; undefined if unknown. */
  readonly inMs: number | undefined
  /** Number of measured durations that the estimate is based on. */
  readonly sampleCount: number
}

export interface StartEstimateQuery {
  readonly job: Job
  readonly requirement: Requirement
  /** Matching nodes that are ready. */
  readonly present: readonly NodeEntry[]
  /** Matching nodes that will be ready in `inMs`. */
  readonly coming?: readonly { readonly node: NodeEntry; readonly inMs: number }[]
  readonly nowMs: number
  /** Whether a job that was never built may be assumed to take the typical time. Users are shown no such guess. */
  readonly mayGuess?: boolean
}

interface StartDeps {
  readonly context: SchedulerContext
  readonly ends: EndTimeEstimator
  readonly order: QueueOrder
}

/** Estimates when the job will start on one of the given nodes. */
export function estimateStart(deps: StartDeps, query: StartEstimateQuery): StartEstimate {
  const samples = new Samples(deps.context, query.mayGuess === true)
  const inMs = waitMsOf(deps, query, samples)
  return {
    inMs: inMs === undefined ? undefined : Math.max(0, Math.round(inMs)),
    sampleCount: samples.count,
  }
}

function waitMsOf(
  { ends, order }: StartDeps,
  { job, requirement, present, coming = [], nowMs, mayGuess = false }: StartEstimateQuery,
  samples: Samples,
): number | undefined {
  const promise = order.promiseOf(job)
  if (promise !== undefined && Number.isFinite(promise.atMs)) {
    samples.durationOf(job)
    return promise.hasBasis || mayGuess ? promise.atMs - nowMs : undefined
  }
  const nodes: EtaNode[] = present.slice(0, NODES_MAX).map((node) => {
    for (const attempt of node.attempts) samples.durationOf(attempt.job)
    return {
      speed: node.speed,
      ...roomIn(node, requirement),
      running: ends
        .usesOf(node, samples.mayGuess)
        .map(({ endMs, isOverdue = false, cpus, memoryBytes, diskBytes }) => ({
          cpus,
          memoryBytes,
          diskBytes,
          endsInMs:
            Number.isFinite(endMs) && (mayGuess || !isOverdue)
              ? Math.max(0, endMs - nowMs)
              : undefined,
        })),
    }
  })
  for (const { node, inMs } of coming)
    nodes.push({
      speed: node.speed,
      free: { cpus: 0, memoryBytes: 0, diskBytes: 0 },
      capacity: node.capacity,
      running: [{ ...node.capacity, endsInMs: inMs }],
    })
  const ahead: EtaJob[] = order.aheadOf(job, new Set(present)).map(({ job: other, share }) => ({
    durationMs: samples.durationOf(other),
    share,
  }))
  const need = {
    cpus: requirement.cpusMin,
    memoryBytes: requirement.memoryBytes,
    diskBytes: requirement.diskBytes,
  }
  return expectedStart({ need, nodes, ahead, mayGuess })
}

/** Returns the node's free and total resources. For a relay, infers them from its reported capacity and attempts. */
function roomIn(node: NodeEntry, requirement: Requirement): Pick<EtaNode, 'free' | 'capacity'> {
  if (node.bundle === undefined) return { free: freeCapacityOf(node), capacity: node.capacity }
  const count =
    bestRelayOfferFor(requirement, { node, unconfirmedCount: unconfirmedGrantCount(node) }, 'now')
      ?.count ?? 0
  const most = Number.MAX_SAFE_INTEGER
  const free = { cpus: count * requirement.cpusMin, memoryBytes: most, diskBytes: most }
  let cpus = free.cpus
  for (const { allotted } of node.attempts) cpus += allotted
  return { free, capacity: { ...free, cpus } }
}

/** Looks up duration estimates and counts the measurements that they are based on. */
class Samples {
  readonly #context: SchedulerContext
  /** Sample counts by derivation name. */
  readonly #counts = new Map<string, number>()
  readonly mayGuess: boolean

  constructor(context: SchedulerContext, isGuessWanted: boolean) {
    this.#context = context
    this.mayGuess = isGuessWanted && context.state.estimates.durationCount >= OTHERS_MIN
  }

  get count(): number {
    return this.#counts.values().reduce((sum, count) => sum + count, 0)
  }

  /** Returns the job's expected duration at speed 1, or undefined with too few measurements. */
  durationOf(job: Job): number | undefined {
    const [step] = job.waiters.size > 0 ? job.waiters : job.shownBy
    if (step === undefined) return undefined
    const { durationMs, sampleCount } = this.#context.state.estimates.of(step.derivation)
    if (sampleCount === 0) return this.mayGuess ? durationMs : undefined
    this.#counts.set(step.derivation.name, sampleCount)
    return durationMs
  }
}
