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
  /** Time until the expected start; undefined if unknown. */
  readonly inMs: number | undefined
  /** Number of measured durations that the estimate is based on. */
  readonly sampleCount: number
  /** Whether the estimate assumes the typical duration for a job that was never built. */
  readonly isByOthers: boolean
}

export interface StartEstimateQuery {
  readonly job: Job
  readonly requirement: Requirement
  /** Matching nodes that are ready. */
  readonly present: readonly NodeEntry[]
  /** Matching nodes that will be ready in `inMs`. */
  readonly coming?: readonly { readonly node: NodeEntry; readonly inMs: number }[]
  readonly nowMs: number
}

interface StartDeps {
  readonly context: SchedulerContext
  readonly ends: EndTimeEstimator
  readonly order: QueueOrder
}

/** Estimates when the job will start on one of the given nodes. */
export function estimateStart(
  { context, ends, order }: StartDeps,
  { job, requirement, present, coming = [], nowMs }: StartEstimateQuery,
): StartEstimate {
  const samples = new Samples(context)
  const promisedAtMs = order.promisedAtMs(job)
  if (promisedAtMs !== undefined && Number.isFinite(promisedAtMs)) {
    samples.durationOf(job)
    return { inMs: Math.max(0, promisedAtMs - nowMs), ...samples.told }
  }
  const nodes: EtaNode[] = present.slice(0, NODES_MAX).map((node) => {
    for (const attempt of node.attempts) samples.durationOf(attempt.job)
    return {
      speed: node.speed,
      ...roomIn(node, requirement),
      running: ends
        .usesOf(node, samples.mayGuess)
        .map(({ endMs, cpus, memoryBytes, diskBytes }) => ({
          cpus,
          memoryBytes,
          diskBytes,
          endsInMs: Number.isFinite(endMs) ? Math.max(0, endMs - nowMs) : undefined,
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
  return { inMs: expectedStart({ need, nodes, ahead }), ...samples.told }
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
  #isByOthers = false

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  get mayGuess(): boolean {
    return this.#context.state.estimates.durationCount >= OTHERS_MIN
  }

  get told(): Pick<StartEstimate, 'sampleCount' | 'isByOthers'> {
    let own = 0
    for (const count of this.#counts.values()) own += count
    const sampleCount = this.#isByOthers
      ? Math.max(own, this.#context.state.estimates.durationCount)
      : own
    return { sampleCount, isByOthers: this.#isByOthers }
  }

  /** Returns the job's expected duration at speed 1, or undefined with too few measurements. */
  durationOf(job: Job): number | undefined {
    const [step] = job.waiters.size > 0 ? job.waiters : job.shownBy
    if (step === undefined) return undefined
    const { durationMs, sampleCount } = this.#context.state.estimates.of(step.derivation)
    if (sampleCount === 0) {
      this.#isByOthers ||= this.mayGuess
      return this.mayGuess ? durationMs : undefined
    }
    this.#counts.set(step.derivation.name, sampleCount)
    return durationMs
  }
}
