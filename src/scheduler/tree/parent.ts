/**
 * Tracks this node's parent: the connection, the lease expiry and the parent's latest message. On a node without a
 * parent it stays disconnected and empty.
 */
import { LEASE_MS, type DesiredStateMessage } from '../../wire/work/work-messages.ts'
import type { NodeRef } from '../../wire/work/journal-records.ts'
import type { Requirement } from '../state/requirement.ts'
import type { ParentNodeIdentity } from '../state/events.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import { requirementFromWire } from '../match/requirement-wire.ts'
import { StaleParentFence, type KnownParentProcess } from './fence.ts'

/** Margin by which a forwarded lease expires before this node's own lease. */
const NESTING_MS = 1_000

interface Connection {
  readonly process: KnownParentProcess
  ackSeq: number
  leaseUntilMs: number
  isRefused: boolean
}

export class ParentLinkState {
  readonly #context: SchedulerContext
  readonly #fence = new StaleParentFence()
  #connection: Connection | undefined
  #classes: ReadonlyMap<string, Requirement> = new Map()
  #tools: readonly string[] = []
  #ancestors: readonly NodeRef[] = []
  /** Incremented each time the parent sends a list of job classes. */
  classesVersion = 0

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  get isConnected(): boolean {
    return this.#connection !== undefined
  }
  /** Whether the connected parent process is stale and fenced off. */
  get isRefused(): boolean {
    return this.#connection?.isRefused === true
  }
  /** `seq` of the parent's last message; undefined while disconnected. */
  get ackSeq(): number | undefined {
    return this.#connection?.ackSeq
  }
  /** When the leases of the parent end unless they are renewed; undefined without a connection. */
  get leaseUntilMs(): number | undefined {
    return this.#connection?.leaseUntilMs
  }
  /** This node's ancestors, parent first; empty until the parent has sent them. */
  get ancestors(): readonly NodeRef[] {
    return this.#ancestors
  }
  /** Job classes queued at ancestors, by the parent's class key. */
  get classes(): ReadonlyMap<string, Requirement> {
    return this.#classes
  }
  /** Programs whose digests the ancestors have requested. */
  get tools(): readonly string[] {
    return this.#tools
  }

  connected(parent: ParentNodeIdentity): void {
    this.disconnected()
    const { nowMs } = this.#context.eventTime
    const process = this.#fence.meet(parent, nowMs)
    this.#connection = { process, ackSeq: 0, leaseUntilMs: nowMs + LEASE_MS, isRefused: false }
  }

  disconnected(): void {
    this.#connection = undefined
    this.#classes = new Map()
    this.#tools = []
    this.#ancestors = []
  }

  /** Schedules a report to the parent, if connected. */
  tell(): void {
    if (this.isConnected) this.#context.tellParent()
  }

  /**
   * Processes a message from the parent, and returns when its leases expire; undefined if the message is stale.
   * `sentAtMs` is when the report that it responds to was sent.
   */
  hear(peerId: string, message: DesiredStateMessage, sentAtMs: number): number | undefined {
    const connection = this.#connection
    if (connection?.process.peerId !== peerId || message.seq <= connection.ackSeq) return undefined
    connection.isRefused = !this.#fence.admits(connection.process, message.epoch)
    if (connection.isRefused) return undefined
    connection.ackSeq = message.seq
    const leaseUntilMs = sentAtMs + Math.min(LEASE_MS, message.leaseMs ?? LEASE_MS)
    connection.leaseUntilMs = Math.max(connection.leaseUntilMs, leaseUntilMs)
    const ancestors = message.ancestors ?? [{ peerId, name: 'parent' }]
    const isNews =
      message.tools.some((tool) => !this.#tools.includes(tool)) ||
      wayOf(ancestors) !== wayOf(this.#ancestors)
    this.#ancestors = ancestors
    this.#tools = message.tools
    this.#context.searches.add(message.searches ?? [])
    // If the ancestors or the programs that they ask about have changed, notify the children immediately.
    if (isNews) this.#context.tellAll()
    // The parent leaves the classes out if they have not changed.
    if (message.classes !== undefined) this.#name(message.classes)
    return leaseUntilMs
  }

  #name(classes: NonNullable<DesiredStateMessage['classes']>): void {
    const known = this.#classes
    this.#classes = new Map(
      classes.map(({ key, requirement }) => [
        key,
        known.get(key) ?? requirementFromWire(requirement),
      ]),
    )
    this.classesVersion += 1
  }

  /** Returns the maximum duration of a lease forwarded now. */
  leaseMsBelow(): number {
    const { nowMs } = this.#context.eventTime
    // Zero while disconnected. Running attempts continue, and their outcomes go to the next parent.
    const leftMs = (this.leaseUntilMs ?? nowMs) - nowMs - NESTING_MS
    return Math.max(0, Math.min(LEASE_MS, leftMs))
  }
}

const wayOf = (ancestors: readonly NodeRef[]): string =>
  ancestors.map(({ peerId }) => peerId).join()
