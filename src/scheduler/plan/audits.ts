/**
 * Audits: a share of the finished jobs is built again on idle nodes, at the lowest priority, and compared.
 *
 * An audit is a request of the owner itself with one derivation. Its job has the vote of the first build from the start
 * and wants one more; `verify.ts` compares them. An audit job never stands in a queue: it is granted at once when a
 * node is idle. It is ended as soon as a job waits that the node could run, and its outputs are not used. The outcome
 * is journaled, then the request is forgotten.
 */
import { derivedId } from '../../base/random.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import type { RequestWire, VoteWire } from '../../wire/work/journal-records.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Ledger } from '../state/ledger.ts'
import type { AuditCandidates, Candidate } from '../work/audit-candidates.ts'
import type { EndedAudits } from '../work/ended-audits.ts'
import type { Profiles } from '../nodes/profiles.ts'
import type { Queues } from '../queue/queue.ts'
import type { CriticalPaths } from '../queue/critical-path.ts'
import type { Grants } from '../work/grants.ts'
import type { Builders } from '../queue/builders.ts'
import type { Reach } from '../queue/reach.ts'
import { makeRequest } from '../state/make-request.ts'
import { canStart, environmentFor } from '../match/match.ts'
import { isLive, type Job, type Request } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { requirementOf } from '../match/requirements.ts'

/** The user of audits, in lists and shares. */
export const AUDIT_USER = 'audit'
/** How often it is looked whether nodes are idle. */
const LOOK_MS = 5_000
/** Candidates that are checked at a time. */
const LOOKED_AT_MAX = 16
/** Nodes per audit at a time, but one audit at least; and audits at a time whatever the number of nodes. */
const NODES_PER_AUDIT = 20
const AUDITS_MAX = 64
/** How often an audit of one job is begun: it is given up for whatever else there is to do. */
const TRIES_MAX = 5

/** An audit that runs. */
export interface Running {
  readonly request: Request
  /** The job that is audited. */
  readonly of: string
  readonly name: string
  readonly vote: VoteWire
  readonly job: Job
  readonly candidate: Candidate
}

interface Parts {
  readonly auditCandidates: AuditCandidates
  readonly endedAudits: EndedAudits
  readonly profiles: Profiles
  readonly queues: Queues
  readonly criticalPaths: CriticalPaths
  readonly grants: Grants
  readonly builders: Builders
  readonly reach: Reach
}

export class Audits {
  readonly #ledger: Ledger
  readonly #parts: Parts
  /** By id of the request. */
  readonly #running = new Map<string, Running>()
  #lookAtMs = 0

  constructor(ledger: Ledger, parts: Parts) {
    this.#ledger = ledger
    this.#parts = parts
  }

  get running(): IterableIterator<Running> {
    return this.#running.values()
  }
  /** The share of the finished jobs that may be audited, from 0 to 1. */
  get share(): number {
    return this.#parts.auditCandidates.share
  }
  /** Finished jobs that may be audited. */
  get candidateCount(): number {
    return this.#parts.auditCandidates.size
  }

  /** After the replay: audits that ran are given up, and what was finished before may be audited. */
  recover(): void {
    const { requests, finished } = this.#ledger.state
    for (const request of requests.values())
      if (request.wire.audits !== undefined)
        this.#parts.endedAudits.drop(request, 'the owner was restarted')
    for (const { steps } of finished)
      for (const { job } of steps.values())
        if (job !== undefined) this.#parts.auditCandidates.finished(job)
  }

  get nextDeadlineMs(): number {
    return this.#parts.auditCandidates.size === 0 ? Number.POSITIVE_INFINITY : this.#lookAtMs
  }

  /** Begins audits on idle nodes, and ends those whose nodes are needed. */
  plan(): void {
    this.#beginSome()
    this.#endSome()
  }

  #beginSome(): void {
    const { moment } = this.#ledger
    const { auditCandidates } = this.#parts
    if (auditCandidates.size === 0 || moment.nowMs < this.#lookAtMs) return
    this.#lookAtMs = moment.nowMs + LOOK_MS
    const nodes = [...this.#ledger.nodes.values()].filter(({ connected }) => connected)
    const countMax = Math.min(AUDITS_MAX, Math.max(1, Math.floor(nodes.length / NODES_PER_AUDIT)))
    const idle = nodes.filter((node) => isIdle(node) && !this.#isWanted(node))
    for (const candidate of auditCandidates.newest(LOOKED_AT_MAX)) {
      if (this.#running.size >= countMax || idle.length === 0) return
      if (this.#begin(candidate, idle)) auditCandidates.forget(candidate)
    }
  }

  /** Gives up what stands in the way of work, and what has ended otherwise than by a comparison. */
  #endSome(): void {
    for (const { request, job, vote } of [...this.#running.values()]) {
      // A comparison has ended the audit, and its request is forgotten.
      if (this.#ledger.state.requests.get(request.wire.id) !== request) {
        this.#running.delete(request.wire.id)
        continue
      }
      const attempt = job.attempts.find(isLive)
      const node = attempt === undefined ? undefined : this.#ledger.nodes.get(attempt.node.peerId)
      if (attempt === undefined || request.state !== 'active')
        this.#giveUp(request, 'it could not be run')
      else if (this.#ledger.state.nodeFacts.revoked.has(vote.node.peerId))
        this.#giveUp(request, 'who built it first was revoked')
      else if (node !== undefined && this.#isWanted(node))
        this.#giveUp(request, 'its node has work to do')
    }
  }

  /** Ends the audit, and keeps its job as a candidate for a few more tries. */
  #giveUp(request: Request, why: string): void {
    const candidate = this.#running.get(request.wire.id)?.candidate
    this.#running.delete(request.wire.id)
    this.#lookAtMs = this.#ledger.moment.nowMs + LOOK_MS
    this.#parts.endedAudits.drop(request, why)
    if (candidate === undefined || candidate.tries + 1 >= TRIES_MAX) return
    this.#parts.auditCandidates.remember({ ...candidate, tries: candidate.tries + 1 })
  }

  /** Whether something waits that the node could do if it had room. */
  #isWanted(node: NodeEntry): boolean {
    const seat = this.#parts.profiles.seatOf(node)
    return seat !== undefined && this.#parts.queues.wants(seat)
  }

  /** False when none of the idle nodes will do. */
  #begin(candidate: Candidate, idle: NodeEntry[]): boolean {
    const { job: audited, vote } = candidate
    const { moment } = this.#ledger
    const [user] = audited.shownBy
    const { comparisons } = this.#ledger.state
    // Forgotten meanwhile, or audited under another job of the same action, or what it gave counts no more.
    if (user === undefined || comparisons.audited.has(vote.action)) return true
    if (this.#ledger.state.nodeFacts.revoked.has(vote.node.peerId)) return true
    const derivation = derivationOf(audited, user.derivation)
    const id = derivedId('r', `audit/${audited.id}/${moment.wallMs}`)
    const wire: RequestWire = {
      id,
      user: AUDIT_USER,
      // The builder has the inputs.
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
      submittedAtWall: moment.wallMs,
    }
    const node = this.#choose(audited, wire, vote, idle)
    if (node === undefined) return false
    this.#ledger.fact({ type: 'accepted', request: wire })
    this.#ledger.fact({ type: 'detachable', request: id })
    const request = this.#ledger.state.requests.get(id)
    if (request !== undefined) this.#parts.criticalPaths.begun(request)
    const step = request?.steps.get(derivation.name)
    if (request === undefined || step === undefined) return true
    this.#ledger.fact({
      type: 'joined',
      request: id,
      derivation: derivation.name,
      job: step.id,
      key: audited.key,
    })
    const { job } = step
    if (job === undefined) return true
    this.#ledger.fact({ type: 'voted', job: job.id, vote })
    idle.splice(idle.indexOf(node), 1)
    this.#running.set(id, { request, of: audited.id, name: derivation.name, vote, job, candidate })
    this.#parts.grants.grant(job, node, requirementOf(job.waiters))
    return true
  }

  /** An idle node that can build it just as it was built, on another machine than that was if there is one. */
  #choose(
    audited: Job,
    wire: RequestWire,
    vote: VoteWire,
    idle: readonly NodeEntry[],
  ): NodeEntry | undefined {
    const requirement = requirementOf(makeRequest(wire, 0).steps.values())
    const { builders, reach } = this.#parts
    const fitting = idle.filter(
      (node) =>
        node.peerId !== vote.node.peerId &&
        canStart(requirement, node) &&
        environmentFor(requirement, node)?.system === vote.system &&
        reach.obstacle(audited, node, vote) === undefined,
    )
    return fitting.find((node) => !builders.areNear(vote.node.peerId, node)) ?? fitting[0]
  }
}

/** The node runs nothing and speaks for no subtree: whether nodes below it are idle is not known here. */
function isIdle({ state, attempts, relayed, bundle, environments }: NodeEntry): boolean {
  return (
    state === 'ready' &&
    bundle === undefined &&
    environments.length > 0 &&
    attempts.size === 0 &&
    relayed.size === 0
  )
}

/** A derivation with the same key: its inputs are the resolved ones. */
function derivationOf({ resolved }: Job, { name, needs, run }: Derivation): Derivation {
  const entries = (inputs: Readonly<Record<string, Entry>>): Derivation['inputs'] =>
    Object.fromEntries(
      Object.entries(inputs).map(([variable, entry]) => [variable, { kind: 'entry', entry }]),
    )
  const layers = (image: readonly Entry[] | undefined): Pick<Derivation, 'image'> =>
    image === undefined ? {} : { image: image.map((entry) => ({ kind: 'entry', entry })) }
  const { builder, args, env, outputs, system, hosts, network, sealed, tools, vm } = resolved
  const kernel = vm?.kernel && ({ kind: 'entry', entry: vm.kernel } as const)
  return {
    name,
    builder,
    args,
    env,
    inputs: entries(resolved.inputs),
    outputs,
    system,
    hosts,
    ...layers(resolved.image),
    variants: resolved.variants.map(({ inputs, image, ...variant }) => ({
      ...variant,
      inputs: entries(inputs),
      ...layers(image),
    })),
    network,
    sealed,
    ...(vm && { vm: { isRoot: vm.isRoot, ...(kernel && { kernel }) } }),
    tools,
    needs,
    run: { ...run, verify: 2 },
  }
}
