/** Computes the part of a child's desired state that concerns leases forwarded from the parent. */
import { LEASE_MS, type Lease } from '../../wire/work/work-messages.ts'
import type { CpuClaim, NodeEntry } from '../state/node-entry.ts'
import type { ParentLinkState } from './parent.ts'
import type { RelayTable } from './relay-table.ts'

export class RelayDesiredState {
  readonly #table: RelayTable
  readonly #parent: ParentLinkState

  constructor(table: RelayTable, parent: ParentLinkState) {
    this.#table = table
    this.#parent = parent
  }

  /** Returns the leases that the node has not confirmed, and marks them as sent in `seq`. */
  grantsFor(node: NodeEntry, seq: number): Lease[] {
    const leases: Lease[] = []
    // Start nothing new once this node's own lease has expired; running attempts continue.
    if (this.#parent.leaseMsBelow() === 0) return leases
    for (const relayed of node.relayed.values()) {
      if (relayed.confirmed || relayed.finished !== undefined || relayed.lease === undefined)
        continue
      // If the child has restarted, its previous process may already have forwarded the lease.
      if (relayed.fate !== 'open' || relayed.boot !== node.boot) continue
      relayed.sentSeq = seq
      const { lease } = relayed
      leases.push({ ...lease, limits: relayed.limits ?? lease.limits })
    }
    return leases
  }

  /** Marks a lease as unsent because it did not fit into the message. */
  defer(id: string): void {
    const relayed = this.#table.find(id)
    if (relayed !== undefined) relayed.sentSeq = 0
  }

  limitsFor(node: NodeEntry): { attempt: string; limits: Lease['limits'] }[] {
    // Recall the slots of a drained node here, since the root does not see drains below a relay.
    const recall =
      node.state === 'draining' || node.state === 'quarantined' ? { isRecalled: true } : {}
    return [...node.relayed.values()].flatMap(({ id, limits, confirmed, finished }) =>
      confirmed && finished === undefined && limits !== undefined
        ? [{ attempt: id, limits: { ...limits, ...recall } }]
        : [],
    )
  }

  /** Whether the node should end the attempt; undefined for an unknown one. */
  isOver(id: string): boolean | undefined {
    const relayed = this.#table.find(id)
    if (relayed === undefined) return undefined
    return relayed.fate !== 'open'
  }

  isAcknowledged(id: string): boolean | undefined {
    const relayed = this.#table.find(id)
    return relayed === undefined ? undefined : relayed.fate === 'acknowledged'
  }

  /** Returns which of the leases forwarded to the node take precedence for CPUs, as decided by ancestors. */
  claimsFor(node: NodeEntry): { attempt: string; cpus: number; why: CpuClaim['why'] }[] {
    return [...node.relayed.values()].flatMap(({ id, claim, finished }) =>
      claim === undefined || finished !== undefined ? [] : [{ attempt: id, ...claim }],
    )
  }

  /** Returns the CPU counts of the leases that were forwarded and sent to the node. */
  allotmentsFor(node: NodeEntry): { attempt: string; cpus: number }[] {
    return [...node.relayed.values()].flatMap(({ id, reserved, finished, confirmed, sentSeq }) =>
      finished === undefined && reserved.cpus > 0 && (confirmed || sentSeq > 0)
        ? [{ attempt: id, cpus: reserved.cpus }]
        : [],
    )
  }

  /** Returns the lease duration to send to the node. Forwarded leases must expire before this node's own; locally granted ones need not. */
  leaseMsFor(node: NodeEntry): number {
    const { attempts, relayed } = node
    const isHead = !this.#parent.isConnected
    const isOwn = attempts.size > 0 && ![...relayed.values()].some(({ confirmed }) => !confirmed)
    return isHead || isOwn || relayed.size === 0 ? LEASE_MS : this.#parent.leaseMsBelow()
  }
}
