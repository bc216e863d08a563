/**
 * The parent of this node: the connection, how long its leases last, and what it named last. A node without a parent has
 * one all the same, which is not connected and names nothing.
 */
import { LEASE_MS, type DesiredMessage } from '../../wire/work/work-messages.ts'
import type { NodeRef } from '../../wire/work/journal-records.ts'
import type { Requirement } from '../state/requirement.ts'
import type { ParentProcess } from '../state/events.ts'
import type { Ledger } from '../state/ledger.ts'
import { requirementFromWire } from '../match/requirement-wire.ts'
import { Fence, type MetProcess } from './fence.ts'

/** A lease that is passed on ends so much earlier than this node's own lease. */
const NESTING_MS = 1_000

interface Connection {
  readonly process: MetProcess
  ackSeq: number
  leaseUntilMs: number
  isRefused: boolean
}

export class Parent {
  readonly #ledger: Ledger
  readonly #fence = new Fence()
  #connection: Connection | undefined
  #classes: ReadonlyMap<string, Requirement> = new Map()
  #tools: readonly string[] = []
  #ancestors: readonly NodeRef[] = []
  /** Grows with each list of classes that the parent names. */
  classesVersion = 0

  constructor(ledger: Ledger) {
    this.#ledger = ledger
  }

  get isConnected(): boolean {
    return this.#connection !== undefined
  }
  /** The connected process is stale, and its orders are refused. */
  get isRefused(): boolean {
    return this.#connection?.isRefused === true
  }
  /** `seq` of its last message; undefined without a connection. */
  get ackSeq(): number | undefined {
    return this.#connection?.ackSeq
  }
  /** When the leases of the parent end unless they are renewed; undefined without a connection. */
  get leaseUntilMs(): number | undefined {
    return this.#connection?.leaseUntilMs
  }
  /** The nodes above this one, the parent first; empty until the parent has named them. */
  get ancestors(): readonly NodeRef[] {
    return this.#ancestors
  }
  /** Classes that wait above, by the name that the parent gave them. */
  get classes(): ReadonlyMap<string, Requirement> {
    return this.#classes
  }
  /** Programs whose digests the nodes above want to know. */
  get tools(): readonly string[] {
    return this.#tools
  }

  connected(parent: ParentProcess): void {
    this.disconnected()
    const { nowMs } = this.#ledger.moment
    const process = this.#fence.meet(parent, nowMs)
    this.#connection = { process, ackSeq: 0, leaseUntilMs: nowMs + LEASE_MS, isRefused: false }
  }

  disconnected(): void {
    this.#connection = undefined
    this.#classes = new Map()
    this.#tools = []
    this.#ancestors = []
  }

  /** Has the parent told that something has changed here. */
  tell(): void {
    if (this.isConnected) this.#ledger.tellParent()
  }

  /**
   * Takes in what the message says of the parent and the nodes above it. Returns until when the leases in the message last;
   * undefined for a message that does not count. `sentAtMs` is when the sync that it answers was sent.
   */
  hear(peerId: string, message: DesiredMessage, sentAtMs: number): number | undefined {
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
    this.#ledger.searches.add(message.searches ?? [])
    // Nodes below hear of new tools and ancestors at once.
    if (isNews) this.#ledger.tellAll()
    // The parent leaves the classes out if they have not changed.
    if (message.classes !== undefined) this.#name(message.classes)
    return leaseUntilMs
  }

  #name(classes: NonNullable<DesiredMessage['classes']>): void {
    const known = this.#classes
    this.#classes = new Map(
      classes.map(({ key, requirement }) => [
        key,
        known.get(key) ?? requirementFromWire(requirement),
      ]),
    )
    this.classesVersion += 1
  }

  /** How long a lease that is passed on now may last. */
  leaseMsBelow(): number {
    const { nowMs } = this.#ledger.moment
    // Without a parent the attempts below go on, and their outcomes are offered to the next parent.
    const leftMs = (this.leaseUntilMs ?? nowMs) - nowMs - NESTING_MS
    return Math.max(0, Math.min(LEASE_MS, leftMs))
  }
}

const wayOf = (ancestors: readonly NodeRef[]): string =>
  ancestors.map(({ peerId }) => peerId).join()
