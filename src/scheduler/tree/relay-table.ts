/** The parent's leases that this node holds or has forwarded, and the resources that each reserves. */
import type { Resources } from '../../wire/work/work-messages.ts'
import { freeCapacityOf } from '../match/match.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeEntry, RelayedLease } from '../state/node-entry.ts'
import type { ParentLinkState } from './parent.ts'
import { NO_RESERVED_RESOURCES } from './relayed.ts'

export class RelayTable {
  readonly #context: SchedulerContext
  readonly #parent: ParentLinkState
  readonly #relayed = new Map<string, RelayedLease>()

  constructor(context: SchedulerContext, parent: ParentLinkState) {
    this.#context = context
    this.#parent = parent
  }

  get all(): IterableIterator<RelayedLease> {
    return this.#relayed.values()
  }
  get size(): number {
    return this.#relayed.size
  }
  /** Leases that have not been forwarded yet. */
  get held(): RelayedLease[] {
    return [...this.#relayed.values()].filter(
      ({ node, finished }) => node === undefined && finished === undefined,
    )
  }
  find(id: string): RelayedLease | undefined {
    return this.#relayed.get(id)
  }

  add(relayed: RelayedLease): void {
    this.#relayed.set(relayed.id, relayed)
  }

  forget(relayed: RelayedLease): void {
    this.release(relayed)
    this.#relayed.delete(relayed.id)
  }

  /** Detaches the lease from its node and frees its resources. */
  release(relayed: RelayedLease): void {
    const { node } = relayed
    if (node === undefined) return
    this.free(relayed)
    node.relayed.delete(relayed.id)
    relayed.node = undefined
    this.#context.marks.node(node)
  }

  /** Frees the lease's resources, but leaves it attached to its node. */
  free(relayed: RelayedLease): void {
    const { node, reserved } = relayed
    if (node === undefined || reserved === NO_RESERVED_RESOURCES) return
    node.allocated.cpus -= reserved.cpus
    node.allocated.memoryBytes -= reserved.memoryBytes
    node.allocated.diskBytes -= reserved.diskBytes
    relayed.reserved = NO_RESERVED_RESOURCES
    this.#context.marks.room.add(node)
  }

  /** Assigns the lease to the node, releasing it from any previous one. */
  assign(relayed: RelayedLease, node: NodeEntry, reserved: Resources): void {
    this.release(relayed)
    relayed.node = node
    relayed.boot = node.boot
    relayed.reserved = node.bundle === undefined ? reserved : NO_RESERVED_RESOURCES
    node.relayed.set(relayed.id, relayed)
    node.allocated.cpus += relayed.reserved.cpus
    node.allocated.memoryBytes += relayed.reserved.memoryBytes
    node.allocated.diskBytes += relayed.reserved.diskBytes
    this.#context.marks.node(node)
  }

  allot(relayed: RelayedLease, wanted: number): void {
    const { node, reserved } = relayed
    if (node === undefined || reserved === NO_RESERVED_RESOURCES) return
    // Cap at the free CPUs: the parent's view may be stale, and it resends the count in every message.
    const cpus = Math.min(wanted, reserved.cpus + Math.max(0, freeCapacityOf(node).cpus))
    if (reserved.cpus === cpus) return
    node.allocated.cpus += cpus - reserved.cpus
    relayed.reserved = { ...reserved, cpus }
    this.#context.marks.room.add(node)
    this.tell(relayed)
    this.#parent.tell()
  }

  /** Schedules an update to the node that holds the lease. */
  tell({ node }: RelayedLease): void {
    if (node !== undefined) this.#context.tell(node)
  }
}
