/**
 * What all parts of the scheduler use: the durable state, the nodes, the time, and the effects and marks of the present
 * event.
 */
import type { Fact } from '../../wire/work/journal-records.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { changeBy } from './changes.ts'
import type { Effect, Moment } from './events.ts'
import { Marks } from './marks.ts'
import { Members } from './members.ts'
import type { Job, Request, Step } from './model.ts'
import type { NodeEntry } from './node-entry.ts'
import { State } from './state.ts'
import { Searches } from './searches.ts'

/** Effects that facts and marks do not give by themselves. */
type Errand = Extract<Effect, { type: 'lookup' | 'commit' | 'found' | 'copy' | 'check' }>

export interface LedgerOptions {
  /** Peer id of the owner's own node. */
  readonly selfId: string
  /** This node may have a parent, whose leases it passes on. */
  readonly hasParents?: boolean | undefined
  /** False for a node that no other node can dial: nothing runs below it. */
  readonly takesChildren?: boolean | undefined
  /** How fast the use of users is forgotten. */
  readonly halfLifeMs?: number | undefined
}

/** A node that restarts, or whose connection broke, is usually back within this time. */
const RETURN_MS = 30_000

export class Ledger {
  readonly state: State
  /** By peer id. */
  readonly nodes = new Map<string, NodeEntry>()
  /** Nodes below the children. */
  readonly members = new Members()
  readonly marks = new Marks()
  readonly searches = new Searches()
  /** Peer id of the owner's own node, which all others are connected to. */
  readonly selfId: string
  readonly hasParents: boolean
  readonly takesChildren: boolean
  /** Until when nodes that were there before a restart are waited for. */
  recoveringUntilMs = 0
  moment: Moment = { nowMs: 0, wallMs: 0, ownBlobBytes: 0 }
  /** Counts the events: nothing changes between two of them. */
  turn = 0
  /** Facts and errands, in order. */
  #effects: Effect[] = []
  readonly #steps = new Set<Step>()
  readonly #requests = new Set<Request>()
  /** Peer ids of nodes that are to be told what is wanted of them. */
  readonly #told = new Set<string>()
  #isParentTold = false

  constructor({ selfId, hasParents = false, takesChildren = true, halfLifeMs }: LedgerOptions) {
    this.selfId = selfId
    this.hasParents = hasParents
    this.takesChildren = takesChildren
    this.state = new State({ halfLifeMs })
  }

  /** This node has just been restarted, and its nodes are coming back. */
  get hasJustRestarted(): boolean {
    return this.moment.nowMs < this.recoveringUntilMs
  }

  /** Some nodes may not be back yet after a restart of this node, or of one that speaks for a subtree. */
  get isRecovering(): boolean {
    const { nowMs } = this.moment
    if (this.hasJustRestarted) return true
    for (const { connected, recoveringUntilMs, bundle, environments } of this.nodes.values())
      if (
        connected &&
        nowMs < recoveringUntilMs &&
        (bundle !== undefined || environments.length === 0)
      )
        return true
    return false
  }

  /** Whether the node is connected, or has been away for so short a time that it is expected back. */
  isHere({ connected, disconnectedAtMs }: NodeEntry): boolean {
    return connected || this.moment.nowMs - disconnectedAtMs < RETURN_MS
  }

  /** Whether a relay is away for a moment: what the machines below it can do together is known again when it is back. */
  get isRelayReturning(): boolean {
    return this.nodes
      .values()
      .some((node) => node.bundle !== undefined && !node.connected && this.isHere(node))
  }

  begin(moment: Moment): void {
    this.#effects = []
    // Clearing a set allocates a new table, also for an empty one.
    if (this.#steps.size > 0) this.#steps.clear()
    if (this.#requests.size > 0) this.#requests.clear()
    if (this.#told.size > 0) this.#told.clear()
    this.#isParentTold = false
    this.moment = moment
    this.turn += 1
  }

  /** Moves the time forward without an event, so that the remaining time of leases is correct. */
  passTo(nowMs: number): void {
    if (nowMs > this.moment.nowMs) this.moment = { ...this.moment, nowMs }
  }

  /** The record of a node that is connected, at any depth below. */
  recordOf(peerId: string): PeerRecord | undefined {
    const node = this.nodes.get(peerId)
    return node?.connected === true ? node.record : this.members.of(peerId)?.record
  }

  /** Store nodes that are connected, at any depth below. */
  *storeRecords(): Iterable<PeerRecord> {
    for (const { connected, record } of this.nodes.values())
      if (connected && record.roles.includes('store')) yield record
    for (const { record } of this.members.stores) yield record
  }

  // ---- facts, and what follows from them

  /** Makes the fact true, has it journaled, and marks what it changes. */
  fact(fact: Fact): void {
    // With the end of its last attempt a job may be forgotten.
    const ended = fact.type === 'ended' ? this.state.attempts.get(fact.attempt) : undefined
    this.state.evolve(fact)
    this.#effects.push({ type: 'fact', fact })
    if (ended !== undefined) this.marks.job(ended.job)
    const { request, steps, jobs } = changeBy(fact, this.state)
    if (request !== undefined) {
      this.marks.requests.add(request)
      this.#requests.add(request)
    }
    for (const step of steps) this.show(step)
    for (const job of jobs) this.marks.job(job)
  }

  /** Tells the users of the request something that it has no other place for. */
  notice(request: Request, text: string): void {
    const shown = text.slice(0, 4096).toWellFormed()
    this.fact({ type: 'noticed', request: request.wire.id, text: shown })
  }

  /** The job waits for a node from now on. */
  enqueue(job: Job): void {
    job.phase = 'waiting'
    this.marks.jobs.add(job)
  }

  // ---- effects

  /** The effects of the present event. */
  get effects(): Effect[] {
    const effects = [...this.#effects]
    for (const step of this.#steps) effects.push({ type: 'step', step })
    for (const request of this.#requests) effects.push({ type: 'request', request })
    for (const peerId of this.#told) effects.push({ type: 'desired', peerId })
    if (this.#isParentTold) effects.push({ type: 'uplink' })
    return effects
  }

  ask(errand: Errand): void {
    this.#effects.push(errand)
  }

  /** The step looks different, and so does its request. */
  show(step: Step): void {
    if (step.job?.slot === undefined) this.#steps.add(step)
    this.#requests.add(step.request)
  }

  showRequest(request: Request): void {
    this.#requests.add(request)
  }

  /** Has the desired state of the node sent. */
  tell({ peerId }: Pick<NodeEntry, 'peerId'>): void {
    this.#told.add(peerId)
  }

  tellAll(): void {
    for (const peerId of this.nodes.keys()) this.#told.add(peerId)
  }

  /** Has the parent told: this node, or one below it, has changed. */
  tellParent(): void {
    this.#isParentTold = true
  }
}
