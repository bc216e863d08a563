/**
 * The scheduler of an owner: a pure, deterministic state machine.
 *
 * `apply(event, moment)` takes what happened and gives the effects, in order. The driver appends the
 * facts to the journal, syncs it, and only then carries the other effects out; what it sends to a node is
 * asked for with `desiredOf`, which leaves out what is not synced yet. No clock, no I/O, no promise here.
 *
 * An event changes facts and marks what it touched. Then `settling` looks at the marks, and what can be granted is granted.
 */
import type { Place } from '../wire/jobs/derivation.ts'
import type { Fact, NodeRef, RequestWire } from '../wire/work/journal-records.ts'
import type { PeerRecord } from '../wire/trust/peer-record.ts'
import type { Lease, SyncMessage } from '../wire/work/work-messages.ts'
import type { Explainer } from './explain/explainer.ts'
import type { Drains } from './nodes/drains.ts'
import type { NodeSlots } from './nodes/node-slots.ts'
import type { Profiles } from './nodes/profiles.ts'
import type { Quarantine } from './nodes/quarantine.ts'
import type { Refusals } from './nodes/refusals.ts'
import { makeParts, type Parts, type SchedulerOptions } from './parts.ts'
import type { Audits } from './plan/audits.ts'
import type { Placement } from './plan/placement.ts'
import type { Reservations } from './plan/reservations.ts'
import type { Queues } from './queue/queue.ts'
import type { Obstacle } from './queue/reach.ts'
import type { Shares } from './queue/shares.ts'
import { takesStored } from './state/credentials.ts'
import { isAlone } from './tree/subtree-offer.ts'
import type { Desired, Effect, Event, Moment } from './state/events.ts'
import type { Members } from './state/members.ts'
import { isLive, type Job, type Request, type Step } from './state/model.ts'
import type { NodeEntry, Relayed } from './state/node-entry.ts'
import type { State } from './state/state.ts'
import type { ProgramSearch } from './work/program-search.ts'
import type { Freshness } from './work/freshness.ts'

/** After a restart nothing that ran before is given up for this long. */
export const RECOVERY_MS = 30_000

/** Counts, each from the start of the scheduler on. */
export interface MatchingCost {
  /** Times that a node was chosen for a job, or none was found. */
  readonly choices: number
  /** Requirement classes that were looked at. */
  readonly classes: number
  /** Nodes, and groups of nodes, that were looked at. */
  readonly nodes: number
}

/** A part that has something to do when time has passed. */
interface Timed {
  /** When it has something to do without an event; infinity for never. */
  readonly nextDeadlineMs: number
  /** Called with every tick. Parts without it look at the time after every event. */
  tick?(): void
}

/** A part that keeps something beside the durable state, which it makes anew after a replay. */
interface Recovering {
  recover(): void
}

export class Scheduler {
  readonly #parts: Parts
  /** Every part with a deadline, and every part with something to do after a replay: none is listed by hand. */
  readonly #timed: readonly Timed[]
  readonly #recovering: readonly Recovering[]

  constructor(options: SchedulerOptions) {
    this.#parts = makeParts(options)
    const parts: readonly object[] = Object.values(this.#parts)
    this.#timed = parts.filter((part): part is Timed => 'nextDeadlineMs' in part)
    this.#recovering = parts.filter((part): part is Recovering => 'recover' in part)
  }

  get state(): State {
    return this.#parts.ledger.state
  }
  get nodes(): ReadonlyMap<string, NodeEntry> {
    return this.#parts.ledger.nodes
  }
  get queues(): Queues {
    return this.#parts.queues
  }
  /** Tells why something waits. */
  get explainer(): Explainer {
    return this.#parts.explainer
  }
  /** Where waiting jobs start, and what those wait for that do not. */
  get placement(): Placement {
    return this.#parts.placement
  }
  /** Nodes by what they can do. */
  get profiles(): Profiles {
    return this.#parts.profiles
  }
  /** Nodes that are kept for big jobs. */
  get reservations(): Reservations {
    return this.#parts.reservations
  }
  /** How much matching has checked so far. */
  get matchingCost(): MatchingCost {
    const { matcher, placement, profiles } = this.#parts
    return {
      choices: placement.choiceCount,
      classes: matcher.visitCount,
      nodes: profiles.visitCount,
    }
  }
  /** Until when a restart's survivors are waited for. */
  get recoveringUntilMs(): number {
    return this.#parts.ledger.recoveringUntilMs
  }
  /** Drains that are in force here, of this owner and of those above. */
  get drains(): Drains {
    return this.#parts.drains
  }
  /** Orders of people for the processors of nodes. */
  get slots(): NodeSlots {
    return this.#parts.slots
  }
  /** Why and until when nodes get no jobs after what they failed. */
  get quarantine(): Quarantine {
    return this.#parts.quarantine
  }
  /** How many processors users have had and have now. */
  get shares(): Shares {
    return this.#parts.shares
  }
  /** Clients that send their jobs to slots. */
  get sessions(): Parts['sessions'] {
    return this.#parts.sessions
  }

  get clearing(): Pick<Parts['clearing'], 'verdictOf'> {
    return this.#parts.clearing
  }

  get slotReports(): Pick<Parts['slotReports'], 'isUnwanted'> {
    return this.#parts.slotReports
  }

  /** Jobs that nodes refused. */
  get refusals(): Refusals {
    return this.#parts.refusals
  }
  /** Finds out which nodes have a program. */
  get programSearch(): ProgramSearch {
    return this.#parts.programSearch
  }
  /** Tells whether a cached result is still what a worker would build. */
  get freshness(): Freshness {
    return this.#parts.freshness
  }
  /** Finished jobs that are built again to be compared. */
  get audits(): Audits {
    return this.#parts.audits
  }
  /** Why one more request, such as this, does not fit; undefined where it does. */
  whyFull(request: Pick<RequestWire, 'user' | 'graph'>): string | undefined {
    return this.#parts.submissions.whyFull(request)
  }

  /** Whether each derivation of the request could be built by some node that this one knows, when that is free. */
  couldBuild(request: RequestWire): boolean {
    return this.#parts.submissions.couldBuild(request)
  }

  /** Takes in one fact of the journal at start. */
  replay(fact: Fact): void {
    this.state.evolve(fact)
  }

  /** Ends the replay: begins a new epoch, and gives what ran before one full lease to report again. */
  recover(moment: Moment): Effect[] {
    const parts = this.#parts
    const { ledger } = parts
    ledger.begin(moment)
    // Before its first life ended no node was here that could come back.
    if (this.state.epoch > 0) ledger.recoveringUntilMs = moment.nowMs + RECOVERY_MS
    // The journal may be a restored one, and the clock may be wrong: the epoch grows if either of them is right.
    ledger.fact({ type: 'epoch', epoch: Math.max(this.state.epoch + 1, Math.floor(moment.wallMs)) })
    for (const part of this.#recovering) part.recover()
    for (const jobs of this.state.openJobs.values()) for (const job of jobs) this.#recoverJob(job)
    // A crash may have come between a pin and the joins of its dependents, or before a request was closed.
    for (const request of this.state.requests.values()) {
      if (request.state !== 'active') continue
      request.rootBytesBefore = moment.ownBlobBytes
      for (const step of request.steps.values()) parts.steps.open(step)
      const isMade = request.unsettledCount + request.failedCount + request.cancelledCount === 0
      if (isMade && request.inParts?.isOpen !== true) parts.copies.resume(request)
      else ledger.marks.requests.add(request)
    }
    parts.settling.settle()
    parts.copies.plan()
    parts.settling.settle()
    return ledger.effects
  }

  #recoverJob(job: Job): void {
    const { ledger, allotments, occupancy } = this.#parts
    const { nowMs } = ledger.moment
    job.waitingSinceMs = nowMs
    for (const attempt of job.attempts) {
      if (!isLive(attempt)) continue
      occupancy.renew(attempt, nowMs + RECOVERY_MS)
      allotments.resetAfterRestart(attempt)
    }
    ledger.marks.job(job)
    const isRebuild = [...job.waiters].some((step) => step.rebuild)
    if (job.phase === 'lookup' && takesStored(job) && !isRebuild)
      ledger.ask({ type: 'lookup', job: job.id, key: job.key })
    else if (job.phase !== 'leased') ledger.enqueue(job)
  }

  apply(event: Event, moment: Moment): Effect[] {
    return this.applyAll([event], moment)
  }

  /** Plans once for events that came together. */
  applyAll(events: readonly Event[], moment: Moment): Effect[] {
    const parts = this.#parts
    const { ledger, settling } = parts
    ledger.begin(moment)
    for (const event of events) this.#hear(event)
    parts.submissions.resume()
    parts.outcomes.resume()
    parts.results.resume()
    settling.settle()
    parts.allotments.catchUp()
    parts.matcher.plan()
    if (parts.recalls.plan()) parts.matcher.plan()
    parts.stragglers.plan()
    // Nodes that no waiting job could use get further builds of compared jobs, then audits.
    parts.furtherBuilds.plan()
    parts.audits.plan()
    parts.allotments.plan()
    parts.copies.plan()
    settling.settle()
    // Users are compared only where there are several: without this the marks would keep all jobs of a single one.
    parts.shares.catchUp()
    parts.waitingClasses.announce()
    return ledger.effects
  }

  #hear(event: Event): void {
    const { ledger, submissions, attendance, relays } = this.#parts
    switch (event.type) {
      case 'submit':
        submissions.submit(event.request)
        return
      case 'cancel':
        submissions.cancel(event.request)
        return
      case 'report':
        this.#parts.openRequests.report(event.request, event)
        return
      case 'slot-report':
        this.#parts.slotReports.take(event.peerId, event.jobs)
        return
      case 'returned':
        this.#parts.clearing.returned(event)
        return
      case 'recall': {
        const request = this.state.requests.get(event.request)
        if (request !== undefined) this.#parts.slotSupply.recallAll(request)
        return
      }
      case 'detachable':
        submissions.detachable(event.request)
        return
      case 'left':
        submissions.left(event.request)
        return
      case 'copied':
        this.#parts.copies.copied(event)
        return
      case 'checked':
        this.#parts.missingInputs.checked(event.attempt, event)
        return
      case 'lost':
        this.#parts.steps.lost(event.request, event.derivation)
        this.#parts.distrust.renew(event.request)
        return
      case 'node-up':
        attendance.nodeUp(event)
        return
      case 'node-down':
        attendance.nodeDown(event.peerId, event.note)
        return
      case 'sync':
        attendance.sync(event.peerId, event.message, event.results)
        return
      case 'below':
        attendance.below(event.peerId, event.below)
        return
      case 'power':
        attendance.power(event)
        return
      case 'remembered':
        attendance.remember(event.nodes)
        return
      case 'looked-up':
        this.#parts.results.lookedUp(event.job, event.results)
        return
      case 'found':
        this.#parts.results.found(event.results)
        return
      case 'uplink-up':
        relays.up(event)
        return
      case 'uplink-down':
        relays.down(event.isRing)
        return
      case 'orders':
        relays.orders(event.peerId, event.message, event.sentAtMs)
        return
      case 'lever':
        this.#parts.levers.pull(event.lever, event.by)
        return
      case 'forget':
        this.#parts.goneNodes.forget(event.peerIds)
        return
      case 'revoked': {
        this.#parts.distrust.revoke(event)
        const node = ledger.nodes.get(event.node.peerId)
        if (node?.connected === false) this.#parts.goneNodes.wentAway(node)
        return
      }
      case 'image':
        ledger.fact(event.fact)
        return
      case 'programs':
        ledger.searches.add(event.searches ?? [])
        this.#parts.programSearch.ask(event.names)
        return
      case 'tick':
        for (const part of this.#timed) part.tick?.()
        return
    }
  }

  /** When `tick` is due next; undefined when nothing waits for time to pass. */
  nextDeadlineMs(): number | undefined {
    let nextMs = Number.POSITIVE_INFINITY
    for (const part of this.#timed) nextMs = Math.min(nextMs, part.nextDeadlineMs)
    return Number.isFinite(nextMs) ? nextMs : undefined
  }

  /** Copies of what was asked for; undefined while it is not all made. */
  replicasOf(request: Request): number | undefined {
    return this.#parts.stores.fewestCopiesOf(request)
  }

  /** Where a requested step's outputs are kept, in words. */
  placesOf(step: Step): string | undefined {
    return this.#parts.copies.describe(step)
  }

  /** The input of the job that has no way to the node, if there is one. */
  obstacle(job: Job, node: NodeEntry, place: Place): Obstacle | undefined {
    return this.#parts.reach.obstacle(job, node, place)
  }

  /** Leases of the parent that wait for a processor of this machine; none where other nodes below may take them. */
  get leasesAhead(): Lease[] {
    const { ledger, relayTable } = this.#parts
    return isAlone(ledger) ? relayTable.held.flatMap(({ lease }) => lease ?? []) : []
  }

  /** The message `seq` to the parent; undefined without a parent. `nowMs` as for `desiredOf`. */
  syncUp(seq: number, nowMs = this.#parts.ledger.moment.nowMs): SyncMessage | undefined {
    this.#parts.ledger.passTo(nowMs)
    return this.#parts.report.of(seq)
  }

  /** Nodes above this one, its parent first. */
  get ancestors(): readonly NodeRef[] {
    return this.#parts.parent.ancestors
  }

  /** Whether the orders of the connected parent are refused, because a later process of it was heard before. */
  get isParentRefused(): boolean {
    return this.#parts.parent.isRefused
  }

  /** When the leases of the parent end, unless they are renewed; undefined without one. */
  get leaseUntilMs(): number | undefined {
    return this.#parts.parent.leaseUntilMs
  }

  /** Nodes below the children. */
  get members(): Members {
    return this.#parts.ledger.members
  }

  /** Leases of the parent that are passed on, or are about to be. */
  get relayed(): IterableIterator<Relayed> {
    return this.#parts.relayTable.all
  }

  /** The record of a node that is connected, at any depth below. */
  recordOf(peerId: string): PeerRecord | undefined {
    return this.#parts.ledger.recordOf(peerId)
  }

  /** Store nodes that are there, at any depth below. */
  stores(): PeerRecord[] {
    return [...this.#parts.ledger.storeRecords()]
  }

  /**
   * The desired state of the node, as far as the facts behind it are synced. Marks the grants as sent in message `seq`.
   * `nowMs` is the time of the message, if that is later than the last event.
   */
  desiredOf(
    peerId: string,
    syncedSeq: number,
    seq: number,
    nowMs = this.#parts.ledger.moment.nowMs,
  ): Desired | undefined {
    this.#parts.ledger.passTo(nowMs)
    return this.#parts.desired.of(peerId, syncedSeq, seq)
  }
}
