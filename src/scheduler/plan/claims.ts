/**
 * A claim gives a running job first call on its machine's CPUs. A job has one if a user set its CPU count, or if it is
 * "big": at its minimum CPUs, it and its dependents would outlast the rest of its request.
 *
 * A waiting job yields to a big job only if it has no higher urgency (priority and age), its user has no less recent
 * usage, and its critical path is shorter. Claims thus respect priorities and fair shares. Big jobs claim only part of
 * a machine, and a job that far exceeds its usual duration is no longer big.
 */
import type { QueueItem } from '../queue/classes.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { EndTimeEstimator } from '../nodes/end-time-estimator.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { FairShareScoreCache } from '../queue/scores.ts'
import { cpuRangeOf } from '../state/cpu-range.ts'
import { acceptsLeases } from '../nodes/kinds.ts'
import type { Attempt } from '../state/model.ts'
import type { CpuClaim, NodeEntry } from '../state/node-entry.ts'
import { rankOf } from '../queue/rank.ts'
import { subtreeCpuCounts } from '../tree/subtree-offer.ts'

/** Minimum remaining critical path that justifies taking CPUs from other jobs. */
const BIG_MS_MIN = 60_000
/** Fraction of a machine's CPUs that long jobs on the critical path can claim together. */
export const CRITICAL_JOB_CPU_FRACTION = 0.75
/** An attempt's estimate is discarded once it has run for this multiple of its p90 duration. */
const OVERDUE_FACTOR = 2
/** Fair-share differences up to this many CPUs are ignored, so that a CPU does not bounce between two users. */
const SHARE_SLACK_CPUS = 1

/** A long running job on its request's critical path, as compared with waiting jobs. */
export interface CriticalPathJob {
  /** Expected length of the job's remaining critical path. */
  readonly pathMs: number
  readonly urgency: number
  readonly user: string
}

interface Deps {
  readonly ends: EndTimeEstimator
  readonly queues: JobClassQueues
  readonly scores: FairShareScoreCache
}

export class CpuClaims {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  #counted = { turn: -1, cpus: 0 }

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Describes the attempt if it is a long job on the critical path; undefined otherwise or without an estimate. */
  bigOf(attempt: Attempt, node: NodeEntry): CriticalPathJob | undefined {
    const { job } = attempt
    const { min, max } = cpuRangeOf(job)
    if (max <= min || job.waiters.size === 0 || attempt.isAway) return undefined
    const { estimates } = this.#context.state
    const [step] = job.waiters
    if (step === undefined) return undefined
    const estimate = estimates.of(step.derivation, attempt.machine !== undefined)
    if (estimate.sampleCount === 0) return undefined
    const { nowMs } = this.#context.eventTime
    const forMs = nowMs - this.#deps.ends.begunMs(attempt)
    if (forMs > (OVERDUE_FACTOR * estimate.durationP90Ms) / node.speed) return undefined
    let afterMs = 0
    for (const waiter of job.waiters) {
      const ownMs = estimates.of(waiter.derivation).durationMs
      afterMs = Math.max(afterMs, waiter.criticalMs - ownMs)
    }
    const leftMs = Math.max(0, this.#deps.ends.endMs(attempt, node) - nowMs)
    const pathMs = leftMs + afterMs
    if (pathMs < BIG_MS_MIN) return undefined
    const slowestMs = leftMs * Math.max(1, estimate.cpuShare / min) + afterMs
    if (slowestMs <= this.#restMs(attempt)) return undefined
    return { pathMs, urgency: rankOf(job, estimate).urgency, user: this.#deps.queues.userOf(job) }
  }

  /** Estimates how long the remaining work of the job's requests would take on all CPUs of the mesh. */
  #restMs({ job }: Attempt): number {
    let restMs = 0
    for (const { request } of job.waiters) {
      const { cpuMs, count } = request.ahead
      const fraction = count === 0 ? 0 : Math.min(1, request.unsettledCount / count)
      restMs = Math.max(restMs, (cpuMs * fraction) / this.#cpus)
    }
    return restMs
  }

  /** Total CPUs of the nodes that accept jobs. */
  get #cpus(): number {
    const { turn, nodes } = this.#context
    if (this.#counted.turn !== turn) {
      let cpus = 0
      for (const node of nodes.values())
        if (acceptsLeases(node)) cpus += subtreeCpuCounts(node).total
      this.#counted = { turn, cpus }
    }
    return Math.max(1, this.#counted.cpus)
  }

  /** Whether the waiting job must yield CPUs to the running critical-path job. */
  standsBack(item: Pick<QueueItem, 'rank' | 'user'>, big: CriticalPathJob): boolean {
    const { rank, user } = item
    if (rank.urgency > big.urgency || rank.criticalMs >= big.pathMs) return false
    return this.mayPass(big.user, user)
  }

  /** Whether fair share allows `user` to get a CPU that `other` also wants. */
  mayPass(user: string, other: string): boolean {
    const { score } = this.#deps.scores
    return user === other || score(other) >= score(user) - SHARE_SLACK_CPUS
  }

  /** Returns the attempt's priority claim on CPUs, for a relay to apply on the attempt's machine. */
  claimBelow(attempt: Attempt, node: NodeEntry): CpuClaim | undefined {
    const { asked, max } = cpuRangeOf(attempt.job)
    if (asked !== undefined) return { cpus: asked, why: 'person' }
    const big = this.bigOf(attempt, node)
    if (big === undefined) return undefined
    for (const jobClass of this.#deps.queues.all) {
      const item = this.#deps.queues.first(jobClass)
      if (item !== undefined && !this.standsBack(item, big)) return undefined
    }
    return { cpus: max, why: 'big' }
  }
}
