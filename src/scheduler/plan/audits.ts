/**
 * Audits rebuild a sample of finished jobs on idle nodes and compare the outputs.
 *
 * An audit is a one-derivation request that the coordinator submits itself. The original result is its first vote, and
 * `verify.ts` compares the second. Audit jobs are never queued: they start only on an idle node and are aborted when
 * other work needs it. Their outputs are unused; the outcome is journaled and the request is deleted.
 */
import { derivedId } from '../../base/random.ts'
import { standaloneCopy } from '../../wire/jobs/derivation-fields.ts'
import type { RequestWire, VoteWire } from '../../wire/work/journal-records.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { AuditCandidates, AuditCandidate } from '../work/audit-candidates.ts'
import type { AuditFinisher } from '../work/audit-finisher.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import type { JobClassQueues } from '../queue/queue.ts'
import type { CriticalPaths } from '../queue/critical-path.ts'
import type { LeaseGranter } from '../work/grants.ts'
import type { BuilderAvailability } from '../queue/builders.ts'
import type { InputReachability } from '../queue/input-reachability.ts'
import { makeRequest } from '../state/make-request.ts'
import { canStart, environmentFor } from '../match/match.ts'
import { isAttemptLive, type Job, type Request } from '../state/model.ts'
import { machinesOfVote } from '../state/verification-history.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { requirementOf } from '../match/requirements.ts'
import { sandboxRevisionOf, dependsOnSandbox } from '../../wire/jobs/sandbox-revision.ts'
import { sandboxOfVote } from '../match/sandboxes.ts'
import type { Environment } from '../../wire/jobs/environment.ts'

/** The user name under which audits appear in lists and fair shares. */
export const AUDIT_USER = 'audit'
/** Interval between checks for idle nodes. */
const LOOK_MS = 5_000
/** Maximum number of audit candidates considered per check. */
const LOOKED_AT_MAX = 16
/** One concurrent audit is allowed per this many nodes; at least one and at most AUDITS_MAX. */
const NODES_PER_AUDIT = 20
const AUDITS_MAX = 64
/** Maximum number of times that a job's audit is started, since any other work preempts it. */
const TRIES_MAX = 5

export interface RunningAudit {
  readonly request: Request
  /** Id of the audited job. */
  readonly of: string
  readonly name: string
  readonly vote: VoteWire
  readonly job: Job
  readonly candidate: AuditCandidate
}

interface Deps {
  readonly auditCandidates: AuditCandidates
  readonly endedAudits: AuditFinisher
  readonly placementIndex: NodePlacementIndex
  readonly queues: JobClassQueues
  readonly criticalPaths: CriticalPaths
  readonly grants: LeaseGranter
  readonly builders: BuilderAvailability
  readonly reach: InputReachability
}

export class AuditPlanner {
  readonly #context: SchedulerContext
  readonly #deps: Deps
  readonly #running = new Map<string, RunningAudit>()
  #lookAtMs = 0

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  get running(): IterableIterator<RunningAudit> {
    return this.#running.values()
  }
  /** Fraction of finished jobs, from 0 to 1, that may be audited. */
  get share(): number {
    return this.#deps.auditCandidates.share
  }
  get candidateCount(): number {
    return this.#deps.auditCandidates.size
  }

  /** After journal replay, aborts the audits that were running and makes finished jobs candidates again. */
  recover(): void {
    const { requests, finished } = this.#context.state
    for (const request of requests.values())
      if (request.wire.audits !== undefined)
        this.#deps.endedAudits.drop(request, 'the owner was restarted')
    for (const { steps } of finished)
      for (const { job } of steps.values())
        if (job !== undefined) this.#deps.auditCandidates.finished(job)
  }

  get nextDeadlineMs(): number {
    return this.#deps.auditCandidates.size === 0 ? Number.POSITIVE_INFINITY : this.#lookAtMs
  }

  /** Begins audits on idle nodes, and ends those whose nodes are needed. */
  plan(): void {
    this.#beginSome()
    this.#endSome()
  }

  #beginSome(): void {
    const { eventTime } = this.#context
    const { auditCandidates } = this.#deps
    if (auditCandidates.size === 0 || eventTime.nowMs < this.#lookAtMs) return
    this.#lookAtMs = eventTime.nowMs + LOOK_MS
    const nodes = [...this.#context.nodes.values()].filter(({ connected }) => connected)
    const countMax = Math.min(AUDITS_MAX, Math.max(1, Math.floor(nodes.length / NODES_PER_AUDIT)))
    const idle = nodes.filter((node) => isIdle(node) && !this.#isWanted(node))
    for (const candidate of auditCandidates.newest(LOOKED_AT_MAX)) {
      if (this.#running.size >= countMax || idle.length === 0) return
      if (this.#begin(candidate, idle)) auditCandidates.forget(candidate)
    }
  }

  /** Aborts audits that block other work or can no longer complete. */
  #endSome(): void {
    for (const { request, job, vote } of [...this.#running.values()]) {
      // The audit completed and its request was deleted.
      if (this.#context.state.requests.get(request.wire.id) !== request) {
        this.#running.delete(request.wire.id)
        continue
      }
      const attempt = job.attempts.find(isAttemptLive)
      const node = attempt === undefined ? undefined : this.#context.nodes.get(attempt.node.peerId)
      if (attempt === undefined || request.state !== 'active')
        this.#giveUp(request, 'it could not be run')
      else if (this.#isRevoked(vote)) this.#giveUp(request, 'who built it first was revoked')
      else if (node !== undefined && this.#isWanted(node))
        this.#giveUp(request, 'its node has work to do')
    }
  }

  #isRevoked(vote: VoteWire): boolean {
    return machinesOfVote(vote).some((peerId) => this.#context.state.nodeFacts.revoked.has(peerId))
  }

  /** Ends the audit, and keeps its job as a candidate for a few more tries. */
  #giveUp(request: Request, why: string): void {
    const candidate = this.#running.get(request.wire.id)?.candidate
    this.#running.delete(request.wire.id)
    this.#lookAtMs = this.#context.eventTime.nowMs + LOOK_MS
    this.#deps.endedAudits.drop(request, why)
    if (candidate === undefined || candidate.tries + 1 >= TRIES_MAX) return
    this.#deps.auditCandidates.remember({ ...candidate, tries: candidate.tries + 1 })
  }

  /** Whether a waiting job could run on the node if it had free capacity. */
  #isWanted(node: NodeEntry): boolean {
    const indexedNode = this.#deps.placementIndex.seatOf(node)
    return indexedNode !== undefined && this.#deps.queues.wants(indexedNode)
  }

  /** Starts an audit of the candidate. Returns false if no idle node is suitable. */
  #begin(candidate: AuditCandidate, idle: NodeEntry[]): boolean {
    const { job: audited, vote } = candidate
    const { eventTime } = this.#context
    const [user] = audited.shownBy
    const { comparisons } = this.#context.state
    // Skip the candidate if it was pruned, its action was already audited, or its builder was revoked.
    if (user === undefined || comparisons.audited.has(vote.action)) return true
    if (this.#isRevoked(vote)) return true
    const copy = standaloneCopy(audited.resolved, user.derivation)
    const derivation = { ...copy, run: { ...copy.run, verify: 2 } }
    const id = derivedId('r', `audit/${audited.id}/${eventTime.wallMs}`)
    const wire: RequestWire = {
      id,
      user: AUDIT_USER,
      // The node that first built the job has its inputs.
      entry: vote.node,
      graph: {
        v: 1,
        name: `audit of ${derivation.name}`,
        derivations: [derivation],
        wanted: [derivation.name],
      },
      priority: 0,
      keepGoing: false,
      noWait: false,
      audits: { job: audited.id, vote },
      submittedAtWall: eventTime.wallMs,
    }
    const node = this.#choose(audited, wire, vote, idle)
    if (node === undefined) return false
    this.#context.fact({ type: 'accepted', request: wire })
    this.#context.fact({ type: 'detachable', request: id })
    const request = this.#context.state.requests.get(id)
    if (request !== undefined) this.#deps.criticalPaths.begun(request)
    const step = request?.steps.get(derivation.name)
    if (request === undefined || step === undefined) return true
    this.#context.fact({
      type: 'joined',
      request: id,
      derivation: derivation.name,
      job: step.id,
      key: audited.key,
    })
    const { job } = step
    if (job === undefined) return true
    this.#context.fact({ type: 'voted', job: job.id, vote })
    idle.splice(idle.indexOf(node), 1)
    this.#running.set(id, { request, of: audited.id, name: derivation.name, vote, job, candidate })
    this.#deps.grants.grant(job, node, requirementOf(job.waiters))
    return true
  }

  /** Chooses an idle node of the same system and sandbox as the original build, preferably on a different machine. */
  #choose(
    audited: Job,
    wire: RequestWire,
    vote: VoteWire,
    idle: readonly NodeEntry[],
  ): NodeEntry | undefined {
    const requirement = requirementOf(makeRequest(wire, 0).steps.values())
    const { builders, reach } = this.#deps
    const sandbox = sandboxOfVote(audited, vote)
    const isSame = (environment: Environment | undefined): boolean =>
      environment?.system === vote.system &&
      (environment.isolation !== 'image' ||
        !dependsOnSandbox(audited.resolved) ||
        sandboxRevisionOf(environment) === sandbox)
    const machines = machinesOfVote(vote)
    const fitting = idle.filter(
      (node) =>
        !machines.includes(node.peerId) &&
        canStart(requirement, node) &&
        isSame(environmentFor(requirement, node)) &&
        reach.obstacle(audited, node, vote) === undefined,
    )
    const isNear = (node: NodeEntry): boolean => machines.some((one) => builders.areNear(one, node))
    return fitting.find((node) => !isNear(node)) ?? fitting[0]
  }
}

/** Whether the node is a ready worker with no attempts. Relays are excluded: their children's load is unknown. */
function isIdle({ state, attempts, relayed, bundle, environments }: NodeEntry): boolean {
  return (
    state === 'ready' &&
    bundle === undefined &&
    environments.length > 0 &&
    attempts.size === 0 &&
    relayed.size === 0
  )
}
