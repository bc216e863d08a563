/**
 * The leases of the parent that this node holds or has passed on, and the room that each takes on its node.
 */
import type { Resources } from '../../wire/work/work-messages.ts'
import { freeOf } from '../match/match.ts'
import type { Ledger } from '../state/ledger.ts'
import type { NodeEntry, Relayed } from '../state/node-entry.ts'
import type { Parent } from './parent.ts'
import { NOTHING } from './relayed.ts'

export class RelayTable {
  readonly #ledger: Ledger
  readonly #parent: Parent
  /** By id of the attempt. */
  readonly #relayed = new Map<string, Relayed>()

  constructor(ledger: Ledger, parent: Parent) {
    this.#ledger = ledger
    this.#parent = parent
  }

  get all(): IterableIterator<Relayed> {
    return this.#relayed.values()
  }
  get size(): number {
    return this.#relayed.size
  }
  /** Leases that were not passed on yet. */
  get held(): Relayed[] {
    return [...this.#relayed.values()].filter(
      ({ node, finished }) => node === undefined && finished === undefined,
    )
  }
  find(id: string): Relayed | undefined {
    return this.#relayed.get(id)
  }

  add(relayed: Relayed): void {
    this.#relayed.set(relayed.id, relayed)
  }

  /** The lease is over for this node and for those below. */
  forget(relayed: Relayed): void {
    this.release(relayed)
    this.#relayed.delete(relayed.id)
  }

  /** Takes the lease from the node that has it. */
  release(relayed: Relayed): void {
    const { node } = relayed
    if (node === undefined) return
    this.free(relayed)
    node.relayed.delete(relayed.id)
    relayed.node = undefined
    this.#ledger.marks.node(node)
  }

  /** Gives the room of the lease back. */
  free(relayed: Relayed): void {
    const { node, reserved } = relayed
    if (node === undefined || reserved === NOTHING) return
    node.allocated.cpus -= reserved.cpus
    node.allocated.memoryBytes -= reserved.memoryBytes
    node.allocated.diskBytes -= reserved.diskBytes
    relayed.reserved = NOTHING
    this.#ledger.marks.room.add(node)
  }

  /** Passes the lease on to the node; it leaves the one that had it. */
  assign(relayed: Relayed, node: NodeEntry, reserved: Resources): void {
    this.release(relayed)
    relayed.node = node
    relayed.boot = node.boot
    relayed.reserved = node.bundle === undefined ? reserved : NOTHING
    node.relayed.set(relayed.id, relayed)
    node.allocated.cpus += relayed.reserved.cpus
    node.allocated.memoryBytes += relayed.reserved.memoryBytes
    node.allocated.diskBytes += relayed.reserved.diskBytes
    this.#ledger.marks.node(node)
  }

  /** Changes the number of processors of the lease. */
  allot(relayed: Relayed, wanted: number): void {
    const { node, reserved } = relayed
    if (node === undefined || reserved === NOTHING) return
    // The parent may not know yet what else has begun on the node; it repeats the number with every message.
    const cpus = Math.min(wanted, reserved.cpus + Math.max(0, freeOf(node).cpus))
    if (reserved.cpus === cpus) return
    node.allocated.cpus += cpus - reserved.cpus
    relayed.reserved = { ...reserved, cpus }
    this.#ledger.marks.room.add(node)
    this.tell(relayed)
    this.#parent.tell()
  }

  /** The node that has the lease should hear of the change. */
  tell({ node }: Relayed): void {
    if (node !== undefined) this.#ledger.tell(node)
  }
}
