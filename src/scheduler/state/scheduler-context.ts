/** State shared by all scheduler components: durable state, nodes, time, and the event's effects and dirty sets. */
import type { JournalRecord } from '../../wire/work/journal-records.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { changeCausedBy } from './changes.ts'
import { ClientDownloads } from './client-downloads.ts'
import type { Effect, EventTime } from './events.ts'
import { DirtyMarks } from './marks.ts'
import { DescendantNodes } from './descendant-nodes.ts'
import type { Job, Request, Step } from './model.ts'
import type { NodeEntry } from './node-entry.ts'
import { State } from './state.ts'
import { ToolSearchRegistry } from './searches.ts'
import { UNFINISHED_WEIGHT_MAX } from './admission-limits.ts'

/** Effects that components request explicitly, rather than through journal records or dirty sets. */
type Errand = Extract<
  Effect,
  { type: 'lookup' | 'agree' | 'commit' | 'found' | 'copy' | 'prefetch' | 'check' | 'unrecorded' }
>

export interface SchedulerContextOptions {
  /** Peer id of the node that runs this scheduler. */
  readonly selfId: string
  /** Whether this node may have a parent, whose leases it forwards. */
  readonly hasParents?: boolean | undefined
  /** False if no other node can dial this node, so it has no children. */
  readonly takesChildren?: boolean | undefined
  /** Half-life of past CPU usage in fair-share scores. */
  readonly halfLifeMs?: number | undefined
  readonly weightMax?: number | undefined
}

/** A node that restarts, or whose connection broke, is usually back within this time. */
const RETURN_MS = 30_000

export class SchedulerContext {
  readonly state: State
  readonly downloads: ClientDownloads
  /** Child nodes and the local worker, by peer id. */
  readonly nodes = new Map<string, NodeEntry>()
  /** The nodes in the children's subtrees. */
  readonly members = new DescendantNodes()
  readonly marks = new DirtyMarks()
  readonly searches = new ToolSearchRegistry()
  readonly selfId: string
  readonly hasParents: boolean
  readonly takesChildren: boolean
  /** Maximum total weight of unfinished requests; see admission-limits.ts. */
  readonly weightMax: number
  /** End of the grace period in which nodes may reconnect after a restart. */
  recoveringUntilMs = 0
  eventTime: EventTime = { nowMs: 0, wallMs: 0, ownBlobBytes: 0 }
  /** Event counter. State changes only during events, so caches use it as a version. */
  turn = 0
  /** Journal records and explicit effects of the current event, in order. */
  #effects: Effect[] = []
  readonly #steps = new Set<Step>()
  readonly #requests = new Set<Request>()
  /** Peer ids of the nodes whose desired state must be resent. */
  readonly #told = new Set<string>()
  #isParentTold = false

  constructor({
    selfId,
    hasParents = false,
    takesChildren = true,
    halfLifeMs,
    weightMax = UNFINISHED_WEIGHT_MAX,
  }: SchedulerContextOptions) {
    this.selfId = selfId
    this.weightMax = weightMax
    this.hasParents = hasParents
    this.takesChildren = takesChildren
    this.state = new State({ halfLifeMs })
    this.downloads = new ClientDownloads(this.state, () => this.eventTime)
  }

  /** Whether this node is in its grace period after a restart. */
  get hasJustRestarted(): boolean {
    return this.eventTime.nowMs < this.recoveringUntilMs
  }

  /** Whether nodes may still be reconnecting after a restart of this node or of a relay. */
  get isRecovering(): boolean {
    const { nowMs } = this.eventTime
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

  /** Whether the node is connected, or disconnected less than RETURN_MS ago. */
  isHere({ connected, disconnectedAtMs }: NodeEntry): boolean {
    return connected || this.eventTime.nowMs - disconnectedAtMs < RETURN_MS
  }

  /** Whether a relay has just disconnected, so that its subtree's capabilities are temporarily unknown. */
  get isRelayReturning(): boolean {
    return this.nodes
      .values()
      .some((node) => node.bundle !== undefined && !node.connected && this.isHere(node))
  }

  begin(eventTime: EventTime): void {
    this.#effects = []
    // Clearing a set allocates a new table, also for an empty one.
    if (this.#steps.size > 0) this.#steps.clear()
    if (this.#requests.size > 0) this.#requests.clear()
    if (this.#told.size > 0) this.#told.clear()
    this.#isParentTold = false
    this.eventTime = eventTime
    this.turn += 1
  }

  /** Moves the time forward without an event, so that the remaining time of leases is correct. */
  passTo(nowMs: number): void {
    if (nowMs > this.eventTime.nowMs) this.eventTime = { ...this.eventTime, nowMs }
  }

  recordOf(peerId: string): PeerRecord | undefined {
    const node = this.nodes.get(peerId)
    return node?.connected === true ? node.record : this.members.of(peerId)?.record
  }

  /** Yields the connected store nodes among all descendants. */
  *storeRecords(): Iterable<PeerRecord> {
    for (const { connected, record } of this.nodes.values())
      if (connected && record.roles.includes('store')) yield record
    for (const { record } of this.members.stores) yield record
  }

  /** Applies a record to the state, queues it for the journal, and marks the objects that it changes. */
  fact(fact: JournalRecord): void {
    // Look the attempt up first: ending a job's last attempt may delete the job.
    const ended = fact.type === 'ended' ? this.state.attempts.get(fact.attempt) : undefined
    this.state.evolve(fact)
    this.#effects.push({ type: 'fact', fact })
    if (ended !== undefined) this.marks.job(ended.job)
    const { request, steps, jobs } = changeCausedBy(fact, this.state)
    if (request !== undefined) {
      this.marks.requests.add(request)
      this.#requests.add(request)
    }
    for (const step of steps) this.show(step)
    for (const job of jobs) this.marks.job(job)
  }

  notice(request: Request, text: string): void {
    const shown = text.slice(0, 4096).toWellFormed()
    this.fact({ type: 'noticed', request: request.wire.id, text: shown })
  }

  enqueue(job: Job): void {
    job.phase = 'waiting'
    this.marks.jobs.add(job)
  }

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

  /** Notifies watchers that the step and its request have changed. */
  show(step: Step): void {
    if (step.job?.slot === undefined) this.#steps.add(step)
    this.#requests.add(step.request)
  }

  showRequest(request: Request): void {
    this.#requests.add(request)
  }

  /** Schedules sending the node its desired state. */
  tell({ peerId }: Pick<NodeEntry, 'peerId'>): void {
    this.#told.add(peerId)
  }

  tellAll(): void {
    for (const peerId of this.nodes.keys()) this.#told.add(peerId)
  }

  tellParent(): void {
    this.#isParentTold = true
  }
}
