/**
 * Operator overrides of how many CPUs a node offers to builds.
 *
 * Like a drain, an override is journaled and sent down the tree. The worker's local scheduler passes it the count, and
 * the node then reports that capacity. No attempt is aborted: while too many CPUs are in use, no job starts and elastic
 * jobs shrink to their minimum.
 */
import { derivedId } from '../../base/random.ts'
import type { NodeCpuOverrideRequest } from '../../wire/machines/cpu-overrides.ts'
import type { DesiredStateMessage, CpuOverrideWire } from '../../wire/work/work-messages.ts'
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

/** The user name recorded as having ended an override when it expires. */
const BY_TIME = 'its time'

type Cpus = NodeOverride & { readonly cpus: number }
export type ActiveCpuOverride = ActiveOverride<Cpus>

export class NodeCpuOverrides {
  readonly #context: SchedulerContext
  readonly #nodeOverrides = new NodeOverrides<Cpus>()
  /** When the next override expires, or infinity if none does. */
  nextDeadlineMs = Number.POSITIVE_INFINITY

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Returns this coordinator's overrides, oldest first, followed by those inherited from its parent. */
  active(): readonly ActiveCpuOverride[] {
    return this.#nodeOverrides.all()
  }

  /** Restores overrides after journal replay. Those that expired during downtime end at the next tick. */
  recover(): void {
    this.#rebuild()
  }

  /** Sets or clears the CPU override of the selected nodes. The caller has validated the selector. */
  order({ selector, cpus, forMs, reason }: NodeCpuOverrideRequest, by: string): void {
    const { wallMs } = this.#context.eventTime
    const before = this.#nodeOverrides.own.find((order) => order.selector === selector)
    if (cpus === null) {
      // Also end an override inherited from the parent: a child gets this command only if its parent is unreachable.
      const wasInherited = this.#nodeOverrides.endInherited(selector)
      if (!this.#endOwn(selector, by) && !wasInherited) return
    } else {
      const isSame = before?.cpus === cpus && before.reason === reason && before.by === by
      if (isSame && forMs === null && before.endMs === Number.POSITIVE_INFINITY) return
      this.#context.fact({
        type: 'slotted',
        id: derivedId('s', `${selector}/${cpus}/${wallMs}`),
        selector,
        cpus,
        reason,
        by,
        atWall: wallMs,
        untilWall: forMs === null ? null : wallMs + forMs,
      })
    }
    this.#rebuild()
    this.#tell()
  }

  /** Drops local changes for the selector, so that only the parent's override applies. */
  yield(selector: string, by: string): void {
    this.#nodeOverrides.restoreInherited(selector)
    this.#endOwn(selector, by)
    this.#rebuild()
    this.#tell()
  }

  unknownAbove(): UnreportedOverrides<Cpus> {
    return this.#nodeOverrides.unknownAbove()
  }

  #endOwn(selector: string, by: string): boolean {
    if (!this.#nodeOverrides.own.some((order) => order.selector === selector)) return false
    const { wallMs } = this.#context.eventTime
    this.#context.fact({ type: 'unslotted', selector, by, atWall: wallMs })
    return true
  }

  setInherited(orders: readonly CpuOverrideWire[]): void {
    const told = orders.map(({ leftMs, ...order }) => ({ order, leftMs }))
    if (!this.#nodeOverrides.setInherited(told, this.#context.eventTime.nowMs)) return
    this.#schedule()
    this.#tell()
  }

  /** Returns the newest override that selects the node; undefined for a relay. */
  of(node: NodeEntry): ActiveCpuOverride | undefined {
    return node.bundle === undefined ? this.#meant(node) : undefined
  }

  #meant(node: NodeEntry): StoredOverride<Cpus> | undefined {
    const { nowMs } = this.#context.eventTime
    let last: StoredOverride<Cpus> | undefined
    for (const order of [...this.#nodeOverrides.inherited, ...this.#nodeOverrides.own]) {
      if (order.endMs <= nowMs || order.terms === undefined) continue
      if (last !== undefined && order.atWall < last.atWall) continue
      if (isSelected(order.terms, node)) last = order
    }
    return last
  }

  /** Returns the synced overrides to send to a node: the one that applies to it, or all of them for a relay. */
  toldTo(node: NodeEntry, syncedSeq: number): Pick<DesiredStateMessage, 'slots' | 'slotOrders'> {
    const orders = this.#nodeOverrides.all()
    if (orders.length === 0) return {}
    const { nowMs } = this.#context.eventTime
    const isDurable = ({ factSeq }: StoredOverride): boolean => factSeq <= syncedSeq
    const meant = this.#meant(node)
    // The local worker is sent only the CPU count that applies to it, not the list of overrides.
    if (node.peerId === this.#context.selfId)
      return meant === undefined || !isDurable(meant)
        ? {}
        : { slots: { cpus: meant.cpus, leftMs: remainingMsOf(meant, nowMs) } }
    const told = orders.filter(
      (order) =>
        isDurable(order) && order.endMs > nowMs && (node.bundle !== undefined || order === meant),
    )
    return {
      slotOrders: told.map((order) => {
        const { id, selector, cpus, reason, by, atWall } = order
        return { id, selector, cpus, reason, by, atWall, leftMs: remainingMsOf(order, nowMs) }
      }),
    }
  }

  tick(): void {
    const { nowMs, wallMs } = this.#context.eventTime
    if (nowMs < this.nextDeadlineMs) return
    for (const { selector, endMs } of this.#nodeOverrides.own)
      if (endMs <= nowMs)
        this.#context.fact({ type: 'unslotted', selector, by: BY_TIME, atWall: wallMs })
    this.#nodeOverrides.dropInherited(nowMs)
    this.#rebuild()
    this.#tell()
  }

  #rebuild(): void {
    const { eventTime, state } = this.#context
    this.#nodeOverrides.setOwn(
      state.nodeFacts.slots.values(),
      ({ untilWall }) => untilWall,
      eventTime,
    )
    this.#schedule()
  }

  #schedule(): void {
    this.nextDeadlineMs = Math.min(
      Number.POSITIVE_INFINITY,
      ...this.active().map(({ endMs }) => endMs),
    )
  }

  #tell(): void {
    this.#context.tellAll()
  }
}
