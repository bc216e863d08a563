/**
 * Drains stop nodes from accepting new jobs.
 *
 * A drain is journaled and sent down the tree. Each scheduler applies it to its children, including those that connect
 * later. Unstarted jobs are preempted at once, running jobs at the deadline. A preempted job is rescheduled and does
 * not count as failed.
 */
import { derivedId } from '../../base/random.ts'
import type { DrainRequest } from '../../wire/api/api.ts'
import type { DrainWire } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import { isSelected } from '../match/selector.ts'
import {
  remainingMsOf,
  NodeOverrides,
  type ActiveOverride,
  type StoredOverride,
  type UnreportedOverrides,
} from './node-overrides.ts'
import type { NodeOverride } from '../state/durable-node-state.ts'

/** A drain in effect. Jobs still running at its deadline are preempted. */
export type ActiveDrain = ActiveOverride

export class Drains {
  readonly #context: SchedulerContext
  readonly #nodeOverrides = new NodeOverrides<NodeOverride>()
  /** Cached drain for each node; valid until the drains or the node's record or environments change. */
  #found = new WeakMap<
    NodeEntry,
    { readonly of: readonly unknown[]; readonly drain?: StoredOverride }
  >()
  /** The next drain deadline, or infinity if there is none. */
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Returns this coordinator's drains, oldest first, followed by those inherited from its parent. */
  active(): readonly ActiveDrain[] {
    return this.#nodeOverrides.all()
  }

  /** Restores drains after journal replay. Deadlines use the wall clock and may have passed during downtime. */
  recover(): void {
    this.#rebuild()
  }

  /** Starts draining the selected nodes. The caller has validated the selector. */
  drain({ selector, reason, deadlineMs }: DrainRequest, by: string): void {
    const { wallMs } = this.#context.eventTime
    const before = this.#nodeOverrides.own.find((drain) => drain.selector === selector)
    const isSame = before?.reason === reason && before.by === by
    if (isSame && deadlineMs === null && before.endMs === Number.POSITIVE_INFINITY) return
    this.#context.fact({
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

  /** Ends the selector's drain, even one set by the parent: a child gets this command only if its parent is unreachable. */
  undrain(selector: string): void {
    const wasInherited = this.#nodeOverrides.endInherited(selector)
    if (this.#endOwn(selector) || wasInherited) this.#renew()
  }

  /** Drops local changes for the selector, so that only the parent's drain applies. */
  yield(selector: string): void {
    this.#nodeOverrides.restoreInherited(selector)
    this.#endOwn(selector)
    this.#renew()
  }

  unknownAbove(): UnreportedOverrides {
    return this.#nodeOverrides.unknownAbove()
  }

  #endOwn(selector: string): boolean {
    if (!this.#nodeOverrides.own.some((drain) => drain.selector === selector)) return false
    this.#context.fact({ type: 'undrained', selector })
    return true
  }

  #renew(): void {
    this.#rebuild()
    this.#apply()
  }

  setInherited(drains: readonly DrainWire[]): void {
    const told = drains.map(({ leftMs, ...order }) => ({ order, leftMs }))
    if (!this.#nodeOverrides.setInherited(told, this.#context.eventTime.nowMs)) return
    this.#changed()
    this.#apply()
  }

  /** Returns the drain with the earliest deadline among those that select the node. */
  of(node: NodeEntry): ActiveDrain | undefined {
    // A relay is not drained as a whole; it applies drains to its own children.
    if (node.bundle !== undefined) return undefined
    const { own, inherited } = this.#nodeOverrides
    if (own.length === 0 && inherited.length === 0) return undefined
    const of = [own, inherited, node.record, node.environments]
    const found = this.#found.get(node)
    if (found !== undefined && found.of.every((value, at) => value === of[at])) return found.drain
    const drain = [...own, ...inherited]
      .filter(({ terms }) => terms !== undefined && isSelected(terms, node))
      .reduce<StoredOverride | undefined>(
        (first, other) => (first !== undefined && first.endMs <= other.endMs ? first : other),
        undefined,
      )
    this.#found.set(node, { of, ...(drain === undefined ? {} : { drain }) })
    return drain
  }

  /** Whether a local drain, unknown to this node's ancestors, selects the node. */
  isOwn(node: NodeEntry): boolean {
    return this.#nodeOverrides.own.some(
      ({ terms }) => terms !== undefined && isSelected(terms, node),
    )
  }

  /** Returns the synced drains to send to a node: the one that applies to it, or all of them for a relay. */
  toldTo(node: NodeEntry, syncedSeq: number): DrainWire[] {
    const orders = this.#nodeOverrides.all()
    if (orders.length === 0) return []
    const { nowMs } = this.#context.eventTime
    const meant = this.of(node)
    return orders
      .filter(
        (drain) => drain.factSeq <= syncedSeq && (node.bundle !== undefined || drain === meant),
      )
      .map((drain) => {
        const { id, selector, reason, by, atWall } = drain
        return { id, selector, reason, by, atWall, leftMs: remainingMsOf(drain, nowMs) }
      })
  }

  tick(): void {
    if (this.#context.eventTime.nowMs < this.nextDeadlineMs) return
    this.#schedule()
    for (const node of this.#context.nodes.values())
      if (this.of(node) !== undefined) this.#context.marks.drained.add(node)
  }

  #rebuild(): void {
    const { eventTime, state } = this.#context
    this.#nodeOverrides.setOwn(
      state.nodeFacts.drains.values(),
      (drain) => drain.deadlineWall,
      eventTime,
    )
    this.#changed()
  }

  #changed(): void {
    this.#found = new WeakMap()
    this.#schedule()
  }

  #schedule(): void {
    const { nowMs } = this.#context.eventTime
    this.nextDeadlineMs = Math.min(
      Number.POSITIVE_INFINITY,
      ...this.active().flatMap(({ endMs }) => (endMs > nowMs ? [endMs] : [])),
    )
  }

  /** Marks all nodes for re-evaluation and resends their desired state. */
  #apply(): void {
    for (const node of this.#context.nodes.values()) {
      this.#context.marks.standing.add(node)
      if (this.of(node) !== undefined) this.#context.marks.drained.add(node)
      this.#context.tell(node)
    }
  }
}

export function drainNote({ by, reason }: Pick<ActiveDrain, 'by' | 'reason'>): string {
  return reason === '' ? `drained by ${by}` : `${reason} (drained by ${by})`
}
