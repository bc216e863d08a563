/**
 * Drains: nodes that an operator has told to take no new jobs.
 *
 * A drain is durable here and goes down the tree. Each level applies it to its own nodes, so a node that connects later
 * is drained as well. Jobs that a node has not begun are taken back at once. What it runs may end, but not after the
 * deadline. A job that is taken back runs elsewhere, and that counts as no failure.
 */
import { derivedId } from '../../base/random.ts'
import type { DrainOrder } from '../../wire/api/api.ts'
import type { DrainWire } from '../../wire/work/work-messages.ts'
import type { Ledger } from '../state/ledger.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { isSelected } from '../match/selector.ts'
import {
  leftMsOf,
  StandingOrders,
  type ActiveOrder,
  type StandingOrder,
  type UnknownAbove,
} from './standing-orders.ts'
import type { NodeOrder } from '../state/node-facts.ts'

/** A drain that is in force; at its end what still runs is taken back. */
export type ActiveDrain = ActiveOrder

export class Drains {
  readonly #ledger: Ledger
  readonly #orders = new StandingOrders<NodeOrder>()
  /** The drain of each node, until the drains, its record or its environments change. */
  #found = new WeakMap<
    NodeEntry,
    { readonly of: readonly unknown[]; readonly drain?: StandingOrder }
  >()
  /** The first deadline that is still to come; infinity for none. */
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(ledger: Ledger) {
    this.#ledger = ledger
  }

  /** The drains of this owner, the oldest first, then those of its parent. */
  active(): readonly ActiveDrain[] {
    return this.#orders.all()
  }

  /**
   * To be called after the replay. Deadlines go by the wall clock, so one may have passed while the program did not
   * run.
   */
  recover(): void {
    this.#rebuild()
  }

  /** The caller has validated the selector. */
  drain({ selector, reason, deadlineMs }: DrainOrder, by: string): void {
    const { wallMs } = this.#ledger.moment
    const before = this.#orders.own.find((drain) => drain.selector === selector)
    const isSame = before?.reason === reason && before.by === by
    if (isSame && deadlineMs === null && before.endMs === Number.POSITIVE_INFINITY) return
    this.#ledger.fact({
      type: 'drained',
      id: derivedId('d', `${selector}/${wallMs}`),
      selector,
      reason,
      by,
      atWall: before?.atWall ?? wallMs,
      deadlineWall: deadlineMs === null ? null : wallMs + deadlineMs,
    })
    this.#renew()
  }

  /** Those of the parent as well: whoever asks here does so because the parent is not reached. */
  undrain(selector: string): void {
    const wasInherited = this.#orders.endInherited(selector)
    if (this.#endOwn(selector) || wasInherited) this.#renew()
  }

  /** From now on the parent alone says what holds for the selector. */
  yield(selector: string): void {
    this.#orders.restoreInherited(selector)
    this.#endOwn(selector)
    this.#renew()
  }

  unknownAbove(): UnknownAbove {
    return this.#orders.unknownAbove()
  }

  #endOwn(selector: string): boolean {
    if (!this.#orders.own.some((drain) => drain.selector === selector)) return false
    this.#ledger.fact({ type: 'undrained', selector })
    return true
  }

  #renew(): void {
    this.#rebuild()
    this.#apply()
  }

  /** Replaces the drains that the parent named before. */
  setInherited(drains: readonly DrainWire[]): void {
    const told = drains.map(({ leftMs, ...order }) => ({ order, leftMs }))
    if (!this.#orders.setInherited(told, this.#ledger.moment.nowMs)) return
    this.#changed()
    this.#apply()
  }

  /** The drain that holds for the node; of several the one that ends first. */
  of(node: NodeEntry): ActiveDrain | undefined {
    // A subtree is drained by the node at its head, one node after the other.
    if (node.bundle !== undefined) return undefined
    const { own, inherited } = this.#orders
    if (own.length === 0 && inherited.length === 0) return undefined
    const of = [own, inherited, node.record, node.environments]
    const found = this.#found.get(node)
    if (found !== undefined && found.of.every((part, at) => part === of[at])) return found.drain
    const drain = [...own, ...inherited]
      .filter(({ terms }) => terms !== undefined && isSelected(terms, node))
      .reduce<StandingOrder | undefined>(
        (first, other) => (first !== undefined && first.endMs <= other.endMs ? first : other),
        undefined,
      )
    this.#found.set(node, { of, ...(drain === undefined ? {} : { drain }) })
    return drain
  }

  /** Whether a drain of this owner holds for the node; the nodes above do not know it. */
  isOwn(node: NodeEntry): boolean {
    return this.#orders.own.some(({ terms }) => terms !== undefined && isSelected(terms, node))
  }

  /** The durable drains that the node is told: its own, or all of them if it speaks for a subtree. */
  toldTo(node: NodeEntry, syncedSeq: number): DrainWire[] {
    const orders = this.#orders.all()
    if (orders.length === 0) return []
    const { nowMs } = this.#ledger.moment
    const meant = this.of(node)
    return orders
      .filter(
        (drain) => drain.factSeq <= syncedSeq && (node.bundle !== undefined || drain === meant),
      )
      .map((drain) => {
        const { id, selector, reason, by, atWall } = drain
        return { id, selector, reason, by, atWall, leftMs: leftMsOf(drain, nowMs) }
      })
  }

  tick(): void {
    if (this.#ledger.moment.nowMs < this.nextDeadlineMs) return
    this.#schedule()
    for (const node of this.#ledger.nodes.values())
      if (this.of(node) !== undefined) this.#ledger.marks.drained.add(node)
  }

  #rebuild(): void {
    const { moment, state } = this.#ledger
    this.#orders.setOwn(state.nodeFacts.drains.values(), (drain) => drain.deadlineWall, moment)
    this.#changed()
  }

  #changed(): void {
    this.#found = new WeakMap()
    this.#schedule()
  }

  #schedule(): void {
    const { nowMs } = this.#ledger.moment
    this.nextDeadlineMs = Math.min(
      Number.POSITIVE_INFINITY,
      ...this.active().flatMap(({ endMs }) => (endMs > nowMs ? [endMs] : [])),
    )
  }

  /** Marks all nodes, and tells them. */
  #apply(): void {
    for (const node of this.#ledger.nodes.values()) {
      this.#ledger.marks.standing.add(node)
      if (this.of(node) !== undefined) this.#ledger.marks.drained.add(node)
      this.#ledger.tell(node)
    }
  }
}

/** The note of a drained node. */
export function drainNote({ by, reason }: Pick<ActiveDrain, 'by' | 'reason'>): string {
  return reason === '' ? `drained by ${by}` : `${reason} (drained by ${by})`
}
