/**
 * Applies a node revocation. The node gets no more jobs and its reports are ignored. Its attempts, and those that have
 * used its compiles, are rescheduled without counting as failures. Results that it built or lent to since the given time, and their dependents, are rebuilt if a
 * request needs them; if the outputs are unchanged, later steps hit the cache.
 */
import type { BuildProvenance, JournalRecord } from '../../wire/work/journal-records.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { revocationMessageOf, type AttemptFinisher } from './attempts.ts'
import type { StepRestarter } from './step-restarter.ts'
import type { NodeLiveness } from './node-liveness.ts'
import type { LeaseForwarder } from '../tree/lease-forwarder.ts'
import type { StoreNodes } from '../nodes/stores.ts'
import {
  spreadTaintViaSources,
  distrustedSteps,
  isBuiltOrRunning,
  isStepNeeded,
  type RevocationTaint,
} from '../state/distrusted-steps.ts'
import type { Event } from '../state/events.ts'
import type { Job, Request, Step } from '../state/model.ts'
import type { NodeRevokedRecord } from '../state/durable-node-state.ts'
import { isAuditJob, machinesOfVote } from '../state/verification-history.ts'

/** Maximum number of derivations named in a notice; the rest are only counted. */
const NAMED_MAX = 5

type Found = readonly (readonly [Step, RevocationTaint])[]

interface Deps {
  readonly attempts: AttemptFinisher
  readonly restarter: StepRestarter
  readonly liveness: NodeLiveness
  readonly leaseForwarder: LeaseForwarder
  readonly stores: StoreNodes
}

export class RevocationHandler {
  readonly #context: SchedulerContext
  readonly #deps: Deps

  constructor(context: SchedulerContext, deps: Deps) {
    this.#context = context
    this.#deps = deps
  }

  /** Revokes a node. A repeated call matters only with an earlier `sinceWall`, or to `rebuild` finished requests. */
  revoke({ node, by, sinceWall, rebuild }: Extract<Event, { type: 'revoked' }>): void {
    const { state } = this.#context
    const known = state.nodeFacts.revoked.get(node.peerId)
    if (known === undefined || sinceWall < known.sinceWall) this.#disown({ node, by, sinceWall })
    this.#cutOff(node.peerId)
    const found = distrustedSteps(
      state.requests.values(),
      (built) => built.by !== node.peerId || this.#counts(built),
    )
    spreadTaintViaSources(found, state.requests.values())
    for (const [request, steps] of Map.groupBy(found, ([step]) => step.request))
      // Finishing one request may have evicted another from the history.
      if (state.requests.has(request.wire.id)) this.#judge(request, steps, rebuild)
  }

  /** Rechecks a reopened request's results against all revocations. */
  renew(id: string): void {
    const { requests, nodeFacts } = this.#context.state
    const request = requests.get(id)
    if (nodeFacts.revoked.size === 0 || request?.state !== 'active') return
    this.#judge(request, [...distrustedSteps([request], (built) => this.#counts(built))], false)
  }

  /** Whether the result is trusted: its builder is not revoked, or built it before the cut-off time. */
  #counts({ by, atWall }: BuildProvenance): boolean {
    const revoked = this.#context.state.nodeFacts.revoked.get(by)
    return revoked === undefined || atWall < revoked.sinceWall
  }

  /** Journals the revocation, and marks the jobs that lose a verification vote through it. */
  #disown({ node, by, sinceWall }: Pick<NodeRevokedRecord, 'node' | 'by' | 'sinceWall'>): void {
    const { state, eventTime } = this.#context
    const compared: Job[] = []
    for (const jobs of state.openJobs.values())
      for (const job of jobs)
        if (
          job.votes.some((vote) => machinesOfVote(vote).includes(node.peerId)) &&
          !isAuditJob(job)
        )
          compared.push(job)
    this.#context.fact({ type: 'revoked', node, sinceWall, by, atWall: eventTime.wallMs })
    for (const job of compared) this.#context.marks.job(job)
  }

  /** Aborts the revoked node's attempts, wherever it is in the tree, and treats it as disconnected. */
  #cutOff(peerId: string): void {
    const { state, nodes } = this.#context
    const { liveness, leaseForwarder, stores } = this.#deps
    const revoked = state.nodeFacts.revoked.get(peerId)
    if (revoked === undefined) return
    const entry = nodes.get(peerId)
    const note = `revoked by ${revoked.by}`
    liveness.nodeDown(peerId, note)
    if (entry !== undefined) {
      // Set the node's status note here, since `nodeDown` skips nodes that are already offline.
      entry.note = note
      // Treat it as a graceful shutdown, so that the nodes it forwarded leases to are not counted as crashed.
      entry.leftOrderly = true
      // A revoked node does not come back: no job waits for it.
      entry.environments = []
      entry.away = undefined
      this.#context.marks.room.add(entry)
    }
    stores.gone(peerId)
    for (const attempt of [...state.attempts.loaded()]) this.#deps.attempts.endIfRevoked(attempt)
    leaseForwarder.handBack(peerId, revocationMessageOf(revoked))
  }

  /** Rebuilds the tainted steps that the request still needs, and only flags the rest. */
  #judge(request: Request, found: Found, rebuild: boolean): void {
    const goesOn = request.state === 'active' || (rebuild && request.state !== 'cancelled')
    const isToBegin = ([step, { how }]: Found[number]): boolean =>
      goesOn && how !== 'given' && isStepNeeded(step)
    const inOrder = found.toSorted(([a], [b]) => a.index - b.index)
    const again = inOrder.filter(isToBegin)
    const rest = inOrder.filter((each) => !isToBegin(each))
    if (again.length > 0) this.#buildAgain(request, again)
    const fresh = rest.filter(([{ distrust }, { node }]) => distrust?.node !== node)
    if (fresh.length === 0) return
    this.#context.fact(factOf(request, fresh, false))
    const given = fresh.filter(([, { how }]) => how === 'given')
    if (request.state === 'active' && given.length > 0)
      this.#context.notice(
        request,
        `${this.#whoOf(given)}: what it made was submitted as a source, and is in ${namesOf(given)}: submit that with another one`,
      )
  }

  #buildAgain(request: Request, found: Found): void {
    const wasActive = request.state === 'active'
    const why = `${this.#whoOf(found)}: what it made, and what was built from that, is built again: ${namesOf(found.filter(([step]) => isBuiltOrRunning(step)))}`
    this.#context.notice(request, why)
    const steps = found.map(([step]) => step)
    this.#deps.restarter.run({ request, steps, fact: factOf(request, found, true), why })
    // Other nodes may have been revoked since the request finished.
    if (!wasActive) this.renew(request.wire.id)
  }

  #whoOf([first]: Found): string {
    const revoked = this.#context.state.nodeFacts.revoked.get(first?.[1].node ?? '')
    return revoked === undefined ? '' : `${revoked.node.name} was revoked by ${revoked.by}`
  }
}

function factOf(
  request: Request,
  found: Found,
  isRebuilt: boolean,
): Extract<JournalRecord, { type: 'distrusted' }> {
  const derivations = found.map(([{ derivation }, { node, how }]) => ({
    name: derivation.name,
    node,
    isDirect: how === 'made',
  }))
  return { type: 'distrusted', request: request.wire.id, derivations, isRebuilt }
}

function namesOf(found: Found): string {
  const names = found.slice(0, NAMED_MAX).map(([{ derivation }]) => derivation.name)
  const hidden = found.length - names.length
  return `${names.join(', ')}${hidden > 0 ? ` and ${hidden} more` : ''}`
}
