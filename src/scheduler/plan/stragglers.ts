/**
 * Speculative execution: duplicates an unusually slow attempt on a faster node that no other job needs. The first
 * attempt to finish wins, and the other is cancelled.
 */
import { actionDigest, makeAction } from '../../wire/jobs/action.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { EndTimeEstimator } from '../nodes/end-time-estimator.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { LeaseGranter } from '../work/grants.ts'
import type { Matcher } from './matcher.ts'
import { subtreeCpuCounts } from '../tree/subtree-offer.ts'
import { environmentFor } from '../match/match.ts'
import { isAttemptLive, type Attempt } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { acceptsLeases, requiredResourcesOf, type IndexedNode } from '../nodes/kinds.ts'
import { largestJobInputsOf, estimateTransferMs } from '../queue/transfer.ts'
import { actionFingerprintOf, userlandOfJob } from '../match/userlands.ts'
import { barredNodesOf } from '../state/verification-history.ts'
import { sandboxRevisionOf } from '../../wire/jobs/sandbox-revision.ts'

/** An attempt is a straggler once it exceeds both this multiple of its p90 duration and STRAGGLER_MS_MIN. */
const LATE_FACTOR = 1.5
export const STRAGGLER_MS_MIN = 30_000
/** Minimum number of measured runs before a job can count as a straggler. */
const SAMPLES_MIN = 3
/** A node this much faster always qualifies for a duplicate; any other must be expected to finish sooner. */
const FASTER_FACTOR = 1.2
/** Maximum fraction of all CPUs used by duplicates. One duplicate is always allowed. */
const DUPLICATES_FRACTION = 0.05
const LATE_MAX = 64

interface Deps {
  readonly ends: EndTimeEstimator
  readonly queues: JobClassQueues
  readonly reach: InputReachability
  readonly placementIndex: NodePlacementIndex
  readonly grants: LeaseGranter
  readonly matcher: Matcher
}

export class Stragglers {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  /** Speculative attempts. Each sweep removes those that have ended. */
  readonly #duplicates = new Set<Attempt>()
  #isDue = false

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Makes the next `plan` check all running attempts. */
  sweep(): void {
    this.#isDue = true
  }

  /** Starts duplicates of stragglers. Call after waiting jobs have been granted. */
  plan(): void {
    if (!this.#isDue) return
    this.#isDue = false
    for (const attempt of this.#duplicates)
      if (!isAttemptLive(attempt)) this.#duplicates.delete(attempt)
    const { nodes } = this.#context
    let totalCpus = 0
    for (const node of nodes.values())
      if (acceptsLeases(node)) totalCpus += subtreeCpuCounts(node).total
    let looked = 0
    for (const node of nodes.values())
      for (const attempt of node.attempts) {
        if (looked >= LATE_MAX || !this.#isLate(attempt, node)) continue
        looked += 1
        if (!this.#hasRoomFor(attempt.cpus, totalCpus)) return
        this.#duplicate(attempt, node)
      }
  }

  #hasRoomFor(cpus: number, totalCpus: number): boolean {
    if (this.#duplicates.size === 0) return true
    let used = cpus
    for (const attempt of this.#duplicates) used += attempt.cpus
    return used <= totalCpus * DUPLICATES_FRACTION
  }

  /** Whether the attempt is hermetic, is its job's only live attempt, and is taking much longer than expected. */
  #isLate(attempt: Attempt, { speed, bundle }: NodeEntry): boolean {
    const { job } = attempt
    // Only the relay knows the speed of the machine that runs the attempt.
    if (bundle !== undefined) return false
    if (!isAttemptLive(attempt) || attempt.isolation === 'host') return false
    if (attempt.userland === null && attempt.isolation !== 'image') return false
    if (job.phase !== 'leased' || job.votesWanted > 1 || job.waiters.size === 0) return false
    // A build with secrets may change things outside the mesh: a second run would do so twice.
    if (job.isPrivate) return false
    const forMs = this.#context.eventTime.nowMs - this.#deps.ends.begunMs(attempt)
    if (forMs <= STRAGGLER_MS_MIN) return false
    if (job.attempts.some((other) => other !== attempt && isAttemptLive(other))) return false
    const [step] = job.waiters
    if (step === undefined) return false
    const { durationP90Ms, sampleCount } = this.#context.state.estimates.of(
      step.derivation,
      attempt.machine !== undefined,
    )
    return sampleCount >= SAMPLES_MIN && forMs > (LATE_FACTOR * durationP90Ms) / speed
  }

  #duplicate(attempt: Attempt, slow: NodeEntry): void {
    const { job } = attempt
    const requirement = this.#deps.queues.requirementOf(job)
    const need = requiredResourcesOf(requirement)
    const barred = new Set([...barredNodesOf(job), ...job.avoid, slow.peerId])
    const inputs = largestJobInputsOf(this.#context, this.#deps.reach, job, undefined)
    const [step] = job.waiters
    if (step === undefined) return
    const { estimates } = this.#context.state
    const { durationMs } = estimates.of(step.derivation)
    const emulationSpeed = estimates.emulationSpeedOf(step.derivation)
    const slowSpeed = slow.speed * (attempt.machine === undefined ? 1 : emulationSpeed)
    const leftMs = this.#deps.ends.endMs(attempt, slow) - this.#context.eventTime.nowMs
    let best: { indexedNode: IndexedNode; forMs: number } | undefined
    for (const kind of this.#deps.placementIndex.kindsFor(requirement)) {
      const found = kind.capacityIndex.best(need, ({ node }) => !barred.has(node.peerId))
      if (found === undefined) continue
      const speed = this.#deps.placementIndex.speedOf(requirement, kind, emulationSpeed)
      const forMs = estimateTransferMs(inputs, found.member.node.peerId) + durationMs / speed
      if (speed < slowSpeed * FASTER_FACTOR && forMs >= leftMs) continue
      if (best === undefined || forMs < best.forMs) best = { indexedNode: found.member, forMs }
    }
    if (best === undefined || this.#deps.queues.wants(best.indexedNode)) return
    const { node } = best.indexedNode
    const environment = environmentFor(requirement, node)
    if (environment === undefined || environment.isolation === 'host') return
    // A duplicate must run the same action as the original, or its result could differ.
    const fingerprint = actionFingerprintOf(requirement.isFetch, environment, requirement.tools)
    const isImage = environment.isolation === 'image'
    if (!isImage && userlandOfJob(requirement, environment) === null) return
    const action = makeAction(
      job.resolved,
      environment,
      fingerprint,
      sandboxRevisionOf(environment),
    )
    if (actionDigest(action) !== attempt.action) return
    if (this.#deps.reach.obstacle(job, node, environment) !== undefined) return
    this.#deps.grants.grant(job, node, requirement, environment)
    const second = job.attempts.at(-1)
    if (second !== undefined && second !== attempt) this.#duplicates.add(second)
    this.#deps.matcher.settle()
  }
}
